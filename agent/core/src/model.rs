//! What the core and the shell speak about: assignments, observations and reports.
//!
//! Serialisable because an assignment is also the agent's durable record (`assignment.json`).

use core::net::IpAddr;
use platform_spec::{LaunchOptions, RankPhase, Warning, WarningSignal};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

/// One member of one attempt of a run: the name of everything an agent holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Key {
    /// Number of the run.
    pub run: u64,
    /// From 1.
    pub attempt: u32,
    /// Rank within the gang, from 0.
    pub member: u32,
}

impl fmt::Display for Key {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "run-{}-{}-{}",
            self.run, self.attempt, self.member
        )
    }
}

impl FromStr for Key {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let mut parts = text.strip_prefix("run-").ok_or(())?.split('-');
        let key = Key {
            run: parts.next().ok_or(())?.parse().map_err(|_| ())?,
            attempt: parts.next().ok_or(())?.parse().map_err(|_| ())?,
            member: parts.next().ok_or(())?.parse().map_err(|_| ())?,
        };
        // Only the canonical spelling names a member, or two folders could claim one key.
        if parts.next().is_some() || key.to_string() != text {
            return Err(());
        }
        Ok(key)
    }
}

/// Whether a member should run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Intent {
    /// It should run to its end.
    Run,
    /// It should stop.
    Stop,
}

/// What the coordinator wants of one member.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Assignment {
    /// Which member.
    pub key: Key,
    /// Epoch of the allocation; an older one may change nothing.
    pub epoch: u64,
    /// Run or stop.
    pub intent: Intent,
    /// Why to stop, for the user.
    #[serde(default)]
    pub stop_reason: String,
    /// From the stop signal to SIGKILL.
    pub grace_ms: u64,
    /// Of a stop: so long before its signal the workload is sent the one that it asked for, to save its work; 0: it
    /// is not.
    #[serde(default)]
    pub stop_warning_ms: u64,
    /// What to run.
    pub workload: Workload,
    /// What it may use.
    #[serde(default)]
    pub devices: Vec<GrantedDevice>,
    /// Members of the gang.
    pub member_count: u32,
    /// Node of each member, in rank order.
    #[serde(default)]
    pub member_nodes: Vec<String>,
    /// Stop when the lease is lost.
    pub fence: bool,
    /// 0: no limit asked for.
    #[serde(default)]
    pub cpu_milli: u64,
    /// 0: no limit asked for.
    #[serde(default)]
    pub memory_mib: u64,
    /// A word of the platform's own for whoever reads its log; may be empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub notice: String,
    /// Where the node of each member takes part in a network for them alone, in rank order; empty: they share their
    /// nodes' networks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gang_addresses: Vec<IpAddr>,
    /// Where the node of a gang's first member is reached; absent: not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub master_address: Option<IpAddr>,
    /// CLOCK_BOOTTIME when this node first heard of it: what it is charged counts from here. Absent until then, and in
    /// records of earlier versions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub taken_us: Option<u64>,
}

/// What to run.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Workload {
    /// Name for people.
    pub name: String,
    /// Program and arguments.
    pub command: Vec<String>,
    /// The user's own variables.
    #[serde(default)]
    pub environment: BTreeMap<String, String>,
    /// Address of the packed folder; empty: none.
    #[serde(default)]
    pub source_sha256: String,
    /// Requirements file within the package; empty: none.
    #[serde(default)]
    pub requirements_path: String,
    /// Container image; empty: the process runtime.
    #[serde(default)]
    pub image: String,
    /// 0: none.
    #[serde(default)]
    pub time_limit_ms: u64,
    /// Cost tags.
    #[serde(default)]
    pub tags: BTreeMap<String, String>,
    /// Name of the model; may be empty.
    #[serde(default)]
    pub model: String,
    /// Tenant that pays.
    #[serde(default)]
    pub tenant: String,
    /// User that submitted.
    #[serde(default)]
    pub user: String,
    /// `run-17`.
    #[serde(default)]
    pub display_id: String,
    /// Folder within the package where the command starts.
    #[serde(default)]
    pub working_folder: String,
    /// A signal before the time limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<Warning>,
    /// Address of a list of further files; empty: none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub files_sha256: String,
    /// It answers requests on a socket.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub serves: bool,
    /// Names of the secrets that it reads. Their values are in no record.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub secrets: Vec<String>,
    /// What its container may do beyond the default: `writable-root`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub exceptions: Vec<String>,
    /// By this its programs ask the platform, as the user who submitted it; empty: they do not.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub token: String,
    /// Names of packages, or `prefix*`, to the URL of the index from which alone they are installed.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub package_indexes: BTreeMap<String, String>,
    /// How this node starts it.
    #[serde(default, skip_serializing_if = "LaunchOptions::is_default")]
    pub launch: LaunchOptions,
    /// Limit of the outputs to upload. Absent: the coordinator takes no outputs, checkpoints or activity of this workload.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outputs_limit_bytes: Option<u64>,
}

/// A share of a device granted to a member.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct GrantedDevice {
    /// UUID.
    pub id: String,
    /// Index on the node.
    pub index: u32,
    /// Thousandths of the device.
    pub share_milli: u32,
    /// Cap in force; 0: the whole device.
    pub memory_mib: u64,
    /// Short model name.
    pub model: String,
    /// There is no such hardware.
    pub simulated: bool,
}

impl GrantedDevice {
    /// The share that is all of a device.
    pub const WHOLE_MILLI: u32 = 1_000;
}

/// A device of this node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Device {
    /// UUID, or a stable made-up one.
    pub id: String,
    /// Index on the node.
    pub index: u32,
    /// Short model name, "A100-80G".
    pub model: String,
    /// Memory.
    pub memory_mib: u64,
    /// There is no such hardware.
    pub simulated: bool,
    /// What it shares with others of the node.
    #[serde(default)]
    pub wiring: DeviceTopology,
}

/// What a device shares with others of its node. Equal numbers share the thing; absent: not known.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DeviceTopology {
    /// Devices that reach each other over NVLink.
    pub nvlink_island: Option<u32>,
    /// Devices behind one PCIe switch.
    pub pcie_switch: Option<u32>,
    /// Devices at one NUMA node.
    pub numa_node: Option<u32>,
}

/// The signals a member may be sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Signal {
    /// SIGTERM: please end.
    Terminate,
    /// SIGKILL: end.
    Kill,
    /// What the workload asked for: its time is nearly over.
    Warn(WarningSignal),
}

/// How a workload that had started ended, as its runtime saw it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "kind")]
pub enum Exit {
    /// By itself.
    Exited {
        /// Its exit code.
        code: i32,
    },
    /// By a signal.
    Signaled {
        /// Its number.
        signal: i32,
    },
    /// The kernel ended it for its memory limit.
    OutOfMemory {
        /// For the user.
        message: String,
    },
    /// The watchdog ended it at the lease's end, for its agent did not.
    Fenced,
    /// Nobody saw how: the node rebooted, or what watched it died.
    Lost {
        /// For the user.
        message: String,
    },
}

/// What a runtime observes of one member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Observation {
    /// Preparation goes on.
    Progress {
        /// "installing requirements".
        detail: String,
    },
    /// All that a start needs is there.
    Prepared,
    /// It could not be prepared or started.
    LaunchFailed {
        /// For the user.
        message: String,
        /// The node's fault, not the user's.
        node_fault: bool,
    },
    /// It lives.
    Running {
        /// CLOCK_BOOTTIME at the start: a time limit counts from here, also after adoption.
        started_boottime_us: u64,
        /// Wall clock, for people.
        at_us: u64,
    },
    /// It has ended.
    Ended {
        /// How.
        exit: Exit,
        /// When.
        at: Now,
    },
}

/// Why a member ended, as reported.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "kind")]
pub enum End {
    /// By itself.
    Exited {
        /// Exit code.
        code: i32,
    },
    /// By a signal nobody here sent.
    Signaled {
        /// Its number.
        signal: i32,
    },
    /// Because the coordinator said so.
    Stopped,
    /// Its time limit passed.
    TimeLimit,
    /// It never started.
    LaunchFailed {
        /// The node's fault, not the user's.
        node_fault: bool,
    },
    /// The lease was lost.
    Fenced,
    /// It vanished.
    Lost,
    /// It was ended for the memory that it held, of the machine or of a device.
    OutOfMemory,
}

/// The latest word about one member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RankReport {
    /// Which.
    pub key: Key,
    /// Epoch of its allocation.
    pub epoch: u64,
    /// Where it stands.
    pub state: RankPhase,
    /// What the node does while preparing.
    pub detail: String,
    /// With [`RankPhase::Ended`].
    pub end: Option<End>,
    /// For the user.
    pub message: String,
    /// Wall clock, for people.
    pub at_us: u64,
    /// Wall clock when the workload last said that all its work is saved.
    pub checkpointed_us: Option<u64>,
    /// Where it is to be asked, while it serves and is ready; else empty.
    pub endpoint: String,
    /// With [`RankPhase::Ended`]: how long this node held it; absent where nobody measured that.
    pub held_us: Option<u64>,
}

/// The time, as the shell read it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Now {
    /// CLOCK_BOOTTIME: deadlines and leases; it never jumps.
    pub boottime_us: u64,
    /// Wall clock: for people only, it may jump.
    pub wall_us: u64,
}

/// Why the agent stops a live member. Written down before the first signal, so that an agent that
/// starts in between still tells a stop from a crash.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "kind")]
pub enum StopCause {
    /// The coordinator said so.
    Desired {
        /// Its words.
        reason: String,
        /// Until then (CLOCK_BOOTTIME) the workload may save its work; only then it is told to end. 0: at once.
        #[serde(default)]
        save_until_us: u64,
    },
    /// The time limit of the workload passed.
    TimeLimit {
        /// It.
        limit_ms: u64,
    },
    /// The lease was about to end.
    Lease,
    /// The coordinator does not know this member.
    Orphan,
    /// It held more of a device's memory than its cap.
    DeviceMemory {
        /// Index of the device on the node.
        device: u32,
        /// What it held.
        used_mib: u64,
        /// What it may.
        allowed_mib: u64,
    },
}

impl StopCause {
    /// The same once the stop signal goes out: nobody grants it time to save again.
    pub(crate) fn clear_save_deadline(&mut self) {
        if let StopCause::Desired { save_until_us, .. } = self {
            *save_until_us = 0;
        }
    }

    /// When the stop signal is due.
    pub(crate) fn terminate_at_us(&self, now: Now) -> u64 {
        match self {
            StopCause::Desired { save_until_us, .. } => now.boottime_us.max(*save_until_us),
            _ => now.boottime_us,
        }
    }

    pub(crate) fn end(&self) -> End {
        match self {
            StopCause::Desired { .. } | StopCause::Orphan => End::Stopped,
            StopCause::TimeLimit { .. } => End::TimeLimit,
            StopCause::Lease => End::Fenced,
            StopCause::DeviceMemory { .. } => End::OutOfMemory,
        }
    }

    pub(crate) fn message(&self) -> String {
        match self {
            StopCause::Desired { reason, .. } => reason.clone(),
            StopCause::TimeLimit { limit_ms } => {
                format!("stopped after its time limit of {} s", limit_ms / 1000)
            }
            StopCause::Lease => {
                "stopped because the node lost its lease: it could not reach the coordinator".into()
            }
            StopCause::Orphan => {
                "stopped because the coordinator does not know this attempt".into()
            }
            StopCause::DeviceMemory {
                device,
                used_mib,
                allowed_mib,
            } => format!(
                "exceeded GPU memory cap: used {used_mib} MiB of GPU {device}, allowed {allowed_mib} MiB"
            ),
        }
    }
}
