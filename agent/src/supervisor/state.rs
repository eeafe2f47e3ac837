//! The supervisor's state. The other files of this folder add its methods.

use super::activity;
use super::event::Event;
use super::exec::ExecProcesses;
use super::launch_backoff::LaunchBackoff;
use super::lease::LeaseRecord;
use crate::config::AgentConfig;
use crate::launcher::{WatchdogClient, has_fenced};
use crate::outputs::RetainedOutputs;
use crate::relay::RelayCommand;
use crate::session::Outbound;
use crate::session::transfer::TransferClient;
use crate::system_metrics::SystemMetrics;
use agent_core::{Core, Exit, Key, Observation};
use agent_host::info::Host;
use agent_host::{boot_state, clock};
use agent_runtime::attempt::{Attempt, logs};
use agent_runtime::mps::Mps;
use agent_runtime::{Runtime, RuntimeEvents};
use agent_telemetry::health::{Faults, HungProcess};
use agent_telemetry::off_platform::OffPlatformUsage;
use agent_telemetry::prometheus::MetricsExporter;
use agent_telemetry::window::SampleWindow;
use agent_telemetry::{Sample, Telemetry};
use platform_proto::agent as wire;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinHandle};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

/// What was wrong when the last agent ended, in the agent's folder.
pub(crate) const FAULTS_FILE: &str = "faults.json";

/// The parts the loop works with.
pub(crate) struct Components {
    pub(crate) config: Arc<AgentConfig>,
    pub(crate) host: Host,
    pub(crate) runtimes: Vec<Arc<dyn Runtime>>,
    pub(crate) telemetry: Arc<dyn Telemetry>,
    pub(crate) transfer: TransferClient,
    pub(crate) relay: mpsc::UnboundedSender<RelayCommand>,
    pub(crate) events: mpsc::UnboundedSender<Event>,
    pub(crate) runtime_events: RuntimeEvents,
    /// Where other machines reach this one.
    pub(crate) address: Option<IpAddr>,
    /// Where gateways on other machines come in.
    pub(crate) serve_address: Option<SocketAddr>,
    /// To the watchdog.
    pub(crate) watchdog: Arc<WatchdogClient>,
    /// Holds runs to their part of a device, where that was asked for.
    pub(crate) mps: Option<Arc<Mps>>,
    /// For whoever reads metrics of this node.
    pub(crate) exporter: Option<MetricsExporter>,
}

pub(crate) struct Supervisor {
    pub(super) components: Components,
    pub(super) core: Core,
    pub(super) attempts: HashMap<Key, Arc<Attempt>>,
    pub(super) preparing: HashMap<Key, AbortHandle>,
    /// Those that ask live workloads whether they are ready.
    pub(super) readiness_probes: HashMap<Key, AbortOnDropHandle<()>>,
    pub(super) outbound: Option<Outbound>,
    /// Nothing has changed since that the newest session began with.
    pub(super) hello_is_current: bool,
    pub(super) devices: DeviceState,
    pub(super) heartbeat: Duration,
    /// Readers of logs, and the word to each member's readers that it has ended.
    pub(super) log_readers: HashMap<u64, AbortHandle>,
    pub(super) exit_tokens: HashMap<Key, CancellationToken>,
    pub(super) lease_record: LeaseRecord,
    /// Drained members that no session has been told of.
    pub(super) drained: BTreeSet<Key>,
    /// Ended members of which something is still to be sent.
    pub(super) unsent: BTreeSet<Key>,
    pub(super) exec_processes: ExecProcesses,
    pub(super) activities: activity::ActivityTracker,
    pub(super) held_outputs: RetainedOutputs,
    pub(super) log_limiter: logs::LogLimiter,
    /// First processes of members in containers whose engine is away.
    pub(super) detached_containers: Vec<(Key, u32)>,
}

/// What a runtime saw, told as what it was: how an attempt dies that the watchdog ends says nothing of it.
pub(crate) fn with_fencing(attempt: &Attempt, observation: Observation) -> Observation {
    match observation {
        Observation::Ended { at, .. } if has_fenced(&attempt.folder) => Observation::Ended {
            exit: Exit::Fenced,
            at,
        },
        observation => observation,
    }
}

/// Which runtime an attempt asks for.
pub(crate) fn runtime_name(attempt: &Attempt) -> &'static str {
    if attempt.assignment.workload.image.is_empty() {
        "process"
    } else {
        "docker"
    }
}

/// What is known of the node's devices beside what they are.
#[derive(Debug, Default)]
pub(super) struct DeviceState {
    pub(super) window: SampleWindow,
    pub(super) system_metrics: SystemMetrics,
    /// Who has begun since the window was last told.
    pub(super) newly_started: BTreeSet<Key>,
    /// When the window was last told.
    pub(super) reported_at: Option<Instant>,
    pub(super) sampled_at: Option<Instant>,
    pub(super) off_platform: OffPlatformUsage,
    /// A question is under way: a driver that hangs is not asked again.
    pub(super) is_sampling: bool,
    pub(super) is_polling_memory: bool,
    pub(super) faults: Faults,
    /// The platform is this one machine: whoever started it may use its devices as they like.
    pub(super) is_standalone: bool,
    /// Why containers cannot safely have devices here, and when that was asked.
    pub(super) toolkit_problem: Option<String>,
    pub(super) toolkit_checked_at: Option<Instant>,
    /// Sees to the daemons of MPS, and when it began.
    pub(super) mps: Option<(Instant, JoinHandle<()>)>,
    /// When the reading under way, or else the last, was asked for.
    pub(super) sample_started_at: Option<Instant>,
    /// Ends that a device may have caused, until one reading after them is there.
    pub(super) suspect_exits: Vec<SuspectExit>,
    /// Of these somebody may hold a part only.
    pub(super) capped: BTreeSet<String>,
    /// Members that the driver holds to their caps.
    pub(super) driver_limited: BTreeSet<Key>,
    /// Members that MPS was seen to hold.
    pub(super) mps_limited: BTreeSet<Key>,
    /// The most of a device's memory that each capped member was seen to hold.
    pub(super) peak_memory_mib: BTreeMap<Key, u64>,
    pub(super) backoff: LaunchBackoff,
    /// The agent is being stopped.
    pub(super) is_shutting_down: bool,
    pub(super) hung: Vec<HungProcess>,
    pub(super) lingering: Vec<LingeringExit>,
    /// What the coordinator was told last.
    pub(super) reported_sample: Sample,
    /// Images of which it knows, by what this session said.
    pub(super) reported_images: Option<Arc<BTreeSet<String>>>,
}

/// An end that looks like a program's own.
#[derive(Debug)]
pub(crate) struct SuspectExit {
    pub(super) key: Key,
    pub(super) observation: Observation,
    pub(super) at: Instant,
}

impl DeviceState {
    pub(super) fn new(components: &Components) -> Self {
        Self {
            is_standalone: components.config.embedded_coordinator.is_some(),
            backoff: LaunchBackoff::load(&components.config.data_folder),
            // A restart of the node began its clock anew, and mended what it could.
            faults: boot_state::read::<Faults>(&components.config.data_folder, FAULTS_FILE)
                .unwrap_or_default()
                .after_restart(clock::now()),
            ..Self::default()
        }
    }

    /// Whether somebody is to be looked at.
    pub(super) fn has_capped(&self) -> bool {
        !self.capped.is_empty()
    }

    /// A new session begins with the next reading.
    pub(super) fn report_next_sample(&mut self) {
        self.reported_at = None;
    }

    /// What the coordinator is to hear of the images that lie here: all of them, once they are known and when they change.
    pub(super) fn image_update(
        &mut self,
        images: Option<Arc<BTreeSet<String>>>,
    ) -> Option<wire::Images> {
        let changed = images.filter(|images| self.reported_images.as_ref() != Some(images))?;
        let names = changed.iter().cloned().collect();
        self.reported_images = Some(changed);
        Some(wire::Images { names })
    }
}

/// An end that is told once nothing is left that could hold the run's devices.
#[derive(Debug)]
pub(super) struct LingeringExit {
    pub(super) key: Key,
    pub(super) observation: Observation,
    /// Number of its process group.
    pub(super) group: u32,
    pub(super) since: Instant,
}
