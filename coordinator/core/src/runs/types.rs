//! Runs, their attempts and members, and how each may end.

use core::net::IpAddr;
use platform_spec::{
    ArrayElement, DeviceId, Epoch, Idleness, Justification, NodeName, PoolName, RankPhase, RunId,
    TenantName, UserName, WorkloadSpec,
};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The longest that a run which gives way is left to save its work: somebody waits for its devices.
const MAX_STOP_WARNING_MS: u64 = 300_000;

/// One execution, from queue to end.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Run {
    /// Id.
    pub id: RunId,
    /// Resolved specification; never changes.
    pub spec: Arc<WorkloadSpec>,
    /// Tenant that is charged.
    pub tenant: TenantName,
    /// Who submitted it.
    pub user: UserName,
    /// When the submit was recorded.
    pub submitted_us: u64,
    /// Where it is.
    pub phase: RunPhase,
    /// First to last.
    pub attempts: Vec<Attempt>,
    /// Attempts that failed by the user's own making.
    pub failures: u32,
    /// Attempts that the platform lost.
    pub losses: u32,
    /// Somebody asked to stop it.
    pub cancelled: Option<Cancellation>,
    /// Others were stopped for it: it goes before all others until it is placed.
    #[serde(default)]
    pub has_claim: bool,
    /// Not to be placed before this time, for its last attempt has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_until_us: Option<u64>,
    /// How long it was going to hold its devices, as foretold when it was submitted; absent: nothing
    /// was known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub predicted_ms: Option<u64>,
    /// Its part in an array; absent: it is none's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub element: Option<Box<ArrayElement>>,
    /// Why its devices may idle, as somebody said last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub justification: Option<Box<Justification>>,
    /// Tenant of who submitted it, where that is not the one charged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub home: Option<TenantName>,
}

/// Who asked to stop a run, and why.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Cancellation {
    /// Who.
    pub by: String,
    /// Why, when told.
    pub reason: Option<String>,
}

/// Where a run is.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RunPhase {
    /// Waits for other runs to end, or for its turn in its array, and is not looked at until then.
    Held,
    /// Waits to be placed.
    Queued,
    /// Its last attempt holds devices.
    Active,
    /// Over.
    Ended {
        /// How.
        outcome: RunOutcome,
        /// When.
        at_us: u64,
    },
}

/// How a run ended.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RunOutcome {
    /// Every member exited with 0.
    Succeeded,
    /// The last attempt's end says why.
    Failed,
    /// On request.
    Cancelled,
}

/// One try of a run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Attempt {
    /// From 1.
    pub number: u32,
    /// Fences older holders.
    pub epoch: Epoch,
    /// Pool in which it was placed; absent: the first that its run names.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool: Option<PoolName>,
    /// When devices were granted.
    pub placed_us: u64,
    /// When the last member began to run.
    pub started_us: Option<u64>,
    /// When the last member was released.
    pub ended_us: Option<u64>,
    /// Why its members are being stopped.
    pub stopping: Option<StopReason>,
    /// How it ended: the first end that was not a success, else success.
    pub end: Option<RankEnd>,
    /// By rank.
    pub members: Vec<Rank>,
    /// What of its devices was above its tenant's quota when they were granted, in thousandths: a
    /// recorded borrow.
    #[serde(default)]
    pub borrowed_milli: u64,
    /// When one of its members last said that all its work is saved: what a stop would lose began then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpointed_us: Option<u64>,
    /// That all its devices idle, or did when it was told to stop; absent: not known to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idle: Option<Idleness>,
    /// Start and end of its earlier idle periods, in order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub past_idle_us: Vec<(u64, u64)>,
    /// Time of its last activity, while it counts as stalled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stalled_since_us: Option<u64>,
    /// Where the nodes of its members lay a network for them alone, by rank; empty: they share their nodes' networks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gang_addresses: Vec<IpAddr>,
}

/// Why an attempt is stopped.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StopReason {
    /// Cancelled by a user.
    Cancelled,
    /// Another member of the gang ended without success.
    MemberFailed,
    /// Its devices idled for longer than the policy lets them.
    Idle,
    /// Its node is drained.
    Evicted,
    /// A device that it holds is not fit any more.
    Quarantined {
        /// Why, in words.
        why: String,
    },
    /// Another run of its tenant, of higher priority, needs its devices.
    Preempted {
        /// That run.
        claimant: RunId,
    },
    /// It borrowed, and the owner of the quota needs it back.
    Reclaimed {
        /// The owner's run.
        claimant: RunId,
    },
    /// Its tenant borrowed more than its part of what is lent, and another's run waits for some of it.
    FairShare {
        /// That run.
        claimant: RunId,
    },
    /// It has had more GPU time than a run that waits, in a pool that takes those first that have had the least.
    TimeSlice {
        /// That run.
        claimant: RunId,
    },
    /// It goes on on another node of such a pool, so that a larger run fits where it ran.
    Moved {
        /// That run.
        claimant: RunId,
    },
    /// It showed no activity for its stall timeout.
    Stalled,
}

impl StopReason {
    /// The run that this one was stopped for.
    pub fn preemptor(&self) -> Option<RunId> {
        match self {
            Self::Preempted { claimant }
            | Self::Reclaimed { claimant }
            | Self::FairShare { claimant }
            | Self::TimeSlice { claimant }
            | Self::Moved { claimant } => Some(*claimant),
            Self::Cancelled
            | Self::MemberFailed
            | Self::Idle
            | Self::Stalled
            | Self::Evicted
            | Self::Quarantined { .. } => None,
        }
    }

    /// Whether the platform needs what it holds, or keeps it from it: it goes on elsewhere, and nothing is counted
    /// against it.
    pub fn is_platform_initiated(&self) -> bool {
        matches!(self, Self::Evicted | Self::Quarantined { .. }) || self.preemptor().is_some()
    }
}

/// One member of an attempt, on one node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Rank {
    /// Where.
    pub node: NodeName,
    /// What it was granted; empty for a run without devices.
    pub devices: Vec<DeviceGrant>,
    /// CPU reserved, in thousandths.
    pub cpu_milli: u64,
    /// Memory reserved, MiB.
    pub memory_mib: u64,
    /// Where it is.
    pub phase: RankPhase,
    /// What the node is doing while it prepares.
    pub detail: Option<String>,
    /// How caps are enforced, as the node says.
    pub enforcement: Option<String>,
    /// How it ended.
    pub end: Option<RankEnd>,
    /// Until when it held its share.
    pub released_us: Option<u64>,
    /// When that became known, where it was later: its share came back then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub known_us: Option<u64>,
    /// Where it takes requests, while it serves and is ready.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// When it was ready first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ready_us: Option<u64>,
}

/// A granted share of a named device.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct DeviceGrant {
    /// Device.
    pub device: DeviceId,
    /// Index on its node.
    pub index: u32,
    /// Model.
    pub model: String,
    /// Thousandths.
    pub share_milli: u32,
    /// Memory, MiB.
    pub memory_mib: u64,
    /// Not a real GPU.
    pub simulated: bool,
    /// Price for each GPU-hour when granted, in millionths of the currency.
    pub price_per_gpu_hour_micro: u64,
    /// Prices that came into effect while it was held, in order of time.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub later_prices: Vec<GrantPriceChange>,
}

/// How a member ended.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RankEnd {
    /// What happened.
    pub kind: EndKind,
    /// In words, when there is more to say.
    pub message: String,
}

/// What ended a member.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EndKind {
    /// By itself.
    Exited {
        /// Its exit code.
        code: i32,
    },
    /// By a signal that nobody here sent.
    Signaled {
        /// Signal number.
        signal: i32,
    },
    /// Stopped because the coordinator said so.
    Stopped,
    /// It ran longer than its limit.
    TimeLimit,
    /// It never started.
    LaunchFailed {
        /// The node's fault, not the user's.
        node_fault: bool,
    },
    /// The agent lost its lease and stopped it.
    Fenced,
    /// It vanished: node lost, node rebooted, launcher gone.
    Lost,
    /// It used more memory than it had.
    OutOfMemory,
}

impl EndKind {
    /// Exit code 0.
    pub fn is_success(&self) -> bool {
        matches!(self, Self::Exited { code: 0 })
    }

    /// Its own program ended it, and what it was at may have been the cause. `SIGKILL` comes from outside: what runs
    /// out of memory is told apart.
    pub fn is_crash(&self) -> bool {
        const SIGKILL: i32 = 9;
        match self {
            Self::Exited { .. } | Self::OutOfMemory => true,
            Self::Signaled { signal } => *signal != SIGKILL,
            _ => false,
        }
    }

    /// The platform's fault: tried again without counting against the user.
    pub fn is_loss(&self) -> bool {
        matches!(
            self,
            Self::Lost | Self::Fenced | Self::LaunchFailed { node_fault: true }
        )
    }
}

impl Run {
    /// The tenant of who submitted it.
    pub fn submitter_tenant(&self) -> &TenantName {
        self.home.as_ref().unwrap_or(&self.tenant)
    }

    /// The last attempt, if any was made.
    pub fn last_attempt(&self) -> Option<&Attempt> {
        self.attempts.last()
    }

    /// For how long it may save its work before it is told to end, now that it stops: where it asked for a warning, and
    /// goes on later or elsewhere. An owner of quota does not wait for that, and nobody once one of its gang has ended.
    pub fn stop_warning_ms(&self) -> u64 {
        let mut members = self.last_attempt().into_iter().flat_map(|one| &one.members);
        match self.spec.warning {
            Some(warning)
                if self.can_checkpoint_before_stop()
                    && members.all(|member| member.phase != RankPhase::Ended) =>
            {
                warning.before_ms.min(MAX_STOP_WARNING_MS)
            }
            _ => 0,
        }
    }

    /// Whether it is stopped for something that can wait until its work is saved.
    pub fn can_checkpoint_before_stop(&self) -> bool {
        self.spec.warning.is_some()
            && self.cancelled.is_none()
            && matches!(
                self.stop_reason(),
                Some(
                    StopReason::Preempted { .. }
                        | StopReason::TimeSlice { .. }
                        | StopReason::Moved { .. }
                        | StopReason::Evicted
                )
            )
    }

    /// Number that its next attempt will have.
    pub fn next_attempt(&self) -> u32 {
        u32::try_from(self.attempts.len())
            .unwrap_or(u32::MAX)
            .saturating_add(1)
    }

    /// The attempt with this number.
    pub fn attempt(&self, number: u32) -> Option<&Attempt> {
        self.attempts.get((number as usize).checked_sub(1)?)
    }

    /// Pool in which one of its attempts was placed.
    pub fn pool_of<'a>(&'a self, attempt: &'a Attempt) -> Option<&'a PoolName> {
        attempt.pool.as_ref().or(self.spec.pool.as_ref())
    }

    /// Pool in which its last attempt was placed, whose devices it holds while that is alive; `None`
    /// before the first.
    pub fn last_pool(&self) -> Option<&PoolName> {
        self.pool_of(self.last_attempt()?)
    }

    /// Whether it is over.
    pub fn is_ended(&self) -> bool {
        matches!(self.phase, RunPhase::Ended { .. })
    }

    /// Since when its live attempt has held its devices; `None` when nothing is alive.
    pub fn held_since_us(&self) -> Option<u64> {
        (self.phase == RunPhase::Active)
            .then(|| self.last_attempt().map(|attempt| attempt.placed_us))
            .flatten()
    }

    /// Why its last attempt was told to stop, if it was.
    pub fn stop_reason(&self) -> Option<&StopReason> {
        self.last_attempt()?.stopping.as_ref()
    }

    /// Whether it is alive, may be preempted, and has not been told to stop.
    pub fn can_be_preempted(&self) -> bool {
        self.spec.preemptible && self.phase == RunPhase::Active && self.stop_reason().is_none()
    }

    /// Whether it has a checkpoint to resume from, or its user accepts that it starts over.
    pub fn is_restartable(&self) -> bool {
        self.spec.launch.allow_restart
            || self
                .attempts
                .iter()
                .any(|attempt| attempt.checkpointed_us.is_some())
    }

    /// The members of its last attempt that have not ended.
    pub fn live_ranks(&self) -> impl Iterator<Item = &Rank> {
        self.last_attempt()
            .into_iter()
            .flat_map(|attempt| &attempt.members)
            .filter(|member| member.phase != RankPhase::Ended)
    }

    /// Thousandths of devices that it holds now: less than it asked for once members of a gang have
    /// ended.
    pub fn held_milli(&self) -> u64 {
        self.last_attempt().map_or(0, Attempt::held_milli)
    }

    /// Since when its live attempt has done work that a stop would lose: since its last checkpoint, or
    /// since it has held its devices. `None` when nothing is alive.
    pub fn unsaved_since_us(&self) -> Option<u64> {
        let held_since_us = self.held_since_us()?;
        let checkpointed_us = self.last_attempt()?.checkpointed_us.unwrap_or(0);
        Some(held_since_us.max(checkpointed_us))
    }

    /// Work that a stop at this moment would lose, in thousandths of devices times microseconds.
    pub fn unsaved_work(&self, now_us: u64) -> u128 {
        let since_us = self.unsaved_since_us().unwrap_or(now_us);
        u128::from(self.held_milli()) * u128::from(now_us.saturating_sub(since_us))
    }

    /// How long its attempts that are over held their devices, in all.
    pub fn held_us(&self) -> u64 {
        self.attempts
            .iter()
            .filter_map(|attempt| Some(attempt.ended_us?.saturating_sub(attempt.placed_us)))
            .fold(0, u64::saturating_add)
    }

    /// When its latest wait for devices began.
    pub fn waiting_since_us(&self) -> u64 {
        let mut latest_first = self.attempts.iter().rev();
        let ended_us = latest_first.find_map(|attempt| attempt.ended_us);
        ended_us.unwrap_or(self.submitted_us)
    }

    /// GPU time that it has had in its attempts that are over, in thousandths of devices times
    /// microseconds.
    pub fn attained_gpu_milli_us(&self) -> u128 {
        self.attempts
            .iter()
            .flat_map(|attempt| {
                attempt.members.iter().filter_map(|member| {
                    let held_us = member.released_us?.saturating_sub(attempt.placed_us);
                    let milli: u64 = member
                        .devices
                        .iter()
                        .map(|grant| u64::from(grant.share_milli))
                        .sum();
                    Some(u128::from(held_us) * u128::from(milli))
                })
            })
            .sum()
    }
}

impl Rank {
    /// Memory that it was granted of all its devices, MiB.
    pub fn gpu_memory_mib(&self) -> u64 {
        self.devices.iter().map(|grant| grant.memory_mib).sum()
    }

    /// What it is charged for each microsecond while it holds its devices, in the units of
    /// [`crate::budgets::CHARGE_PER_MICRO`].
    pub fn charge_rate(&self) -> u128 {
        self.devices.iter().map(DeviceGrant::charge_rate).sum()
    }
}

impl Attempt {
    /// The grants of the ranks that have not ended.
    pub(crate) fn live_grants(&self) -> impl Iterator<Item = &DeviceGrant> {
        self.members
            .iter()
            .filter(|member| member.phase != RankPhase::Ended)
            .flat_map(|member| &member.devices)
    }

    /// Thousandths of devices that the attempt still holds.
    pub(crate) fn held_milli(&self) -> u64 {
        self.live_grants()
            .map(|grant| u64::from(grant.share_milli))
            .sum()
    }

    /// Every member has ended.
    pub fn is_ended(&self) -> bool {
        self.members
            .iter()
            .all(|member| member.phase == RankPhase::Ended)
    }
}

/// A price that a grant is charged from a moment on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrantPriceChange {
    /// When, in microseconds since 1970.
    pub from_us: u64,
    /// For each GPU-hour, in millionths of the currency.
    pub price_per_gpu_hour_micro: u64,
}
