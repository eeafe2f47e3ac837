//! Runs, attempts, ranks and their exit statuses.

use crate::prefetch::{Prefetch, RunData};
use core::net::IpAddr;
use platform_spec::{
    ArrayElement, DeviceId, Epoch, Idleness, Justification, NodeName, PoolName, RankPhase, Role,
    RunId, TenantName, UserName, WorkloadSpec,
};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Maximum attempts lost to infrastructure failures before the run fails.
pub const MAX_LOSSES: u32 = 10;
/// Maximum time that a preempted run gets to checkpoint, since another run is waiting for its devices.
pub const MAX_STOP_WARNING_MS: u64 = 300_000;

/// One execution of a workload, from submission to its end.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Run {
    pub id: RunId,
    /// Resolved specification. Updates change its priority and time limits. The precedence of a production run can
    /// change, and with it `preemptible`.
    pub spec: Arc<WorkloadSpec>,
    /// Tenant that is charged.
    pub tenant: TenantName,
    pub user: UserName,
    pub submitted_us: u64,
    pub phase: RunPhase,
    /// Attempts, oldest first.
    pub attempts: Vec<Attempt>,
    /// Number of attempts that failed because of the workload.
    pub failures: u32,
    /// Number of attempts lost to infrastructure failures.
    pub losses: u32,
    /// Cancellation request, if any.
    pub cancelled: Option<Cancellation>,
    /// Whether other runs were preempted to make room for this run. If so, the scheduler tries this run first.
    #[serde(default)]
    pub has_claim: bool,
    /// Earliest time for the next placement after a failed attempt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_until_us: Option<u64>,
    /// Duration predicted at submission, if available.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub predicted_ms: Option<u64>,
    /// Array index and parameters, if the run is an array element.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub element: Option<Box<ArrayElement>>,
    /// The user's latest explanation of why the run's GPUs are idle.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub justification: Option<Box<Justification>>,
    /// Submitter's tenant, if different from the charged tenant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub home: Option<TenantName>,
    /// Set while the run waits outside the queue for its data sets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefetch: Option<Box<Prefetch>>,
    /// Why the run failed while it waited for its data sets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefetch_failure: Option<Box<RankEnd>>,
    /// Policy violations that were found after admission.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// Set from `runs hold` until the release or the run's end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hold: Option<Box<Hold>>,
}

/// A person's request that a run must not start.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Hold {
    pub by: UserName,
    pub reason: Option<String>,
    pub at_us: u64,
    /// Lowest role that may release the hold.
    pub release_role: Role,
}

/// A request to cancel a run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Cancellation {
    pub by: String,
    pub reason: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RunPhase {
    /// Not in the queue: waiting for its dependencies, for a slot in its array, or for the release of a [`Hold`].
    Held,
    Queued,
    /// The latest attempt has been placed on nodes and has not ended.
    Active,
    Ended {
        outcome: RunOutcome,
        at_us: u64,
    },
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RunOutcome {
    /// Every rank exited with 0.
    Succeeded,
    /// Failed. [`Run::last_end`] has the cause.
    Failed,
    Cancelled,
}

/// One try of a run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Attempt {
    /// Attempt number, starting at 1.
    pub number: u32,
    /// Increasing number that lets the coordinator recognize and ignore reports from earlier attempts.
    pub epoch: Epoch,
    /// The pool in which the attempt was placed. `None` means the first pool that the run lists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool: Option<PoolName>,
    /// When devices were granted. On a provisioned pool, it moves to the end of the wait for the host cluster.
    pub placed_us: u64,
    /// When the last rank started.
    pub started_us: Option<u64>,
    /// When the last of the attempt's ranks released its resources.
    pub ended_us: Option<u64>,
    pub stopping: Option<StopReason>,
    /// Overall exit status. Successful only if every rank succeeded.
    pub end: Option<RankEnd>,
    pub members: Vec<Rank>,
    /// Milli-GPUs borrowed beyond the tenant's quota at placement.
    #[serde(default)]
    pub borrowed_milli: u64,
    /// Time of the latest checkpoint by any rank. A stop loses the work done since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpointed_us: Option<u64>,
    /// Set if all devices are idle, or were when the stop was requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idle: Option<Idleness>,
    /// Start and end times of earlier idle periods, in order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub past_idle_us: Vec<(u64, u64)>,
    /// Time of the last activity, set while the attempt is stalled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stalled_since_us: Option<u64>,
    /// Address of each rank's node, for a multi-node run's private network. Empty if the run uses host networking.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gang_addresses: Vec<IpAddr>,
    /// Whether the agents of the attempt's job have yet to join, or never did. Such an attempt costs nothing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_host: bool,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StopReason {
    Cancelled,
    /// Another rank of the same multi-node run failed.
    MemberFailed,
    /// The devices were idle for longer than the policy allows.
    Idle,
    /// The node is being drained.
    Evicted,
    /// A reservation of the node or its GPUs is about to start.
    Reserved {
        reservation: String,
    },
    Quarantined {
        why: String,
    },
    /// Preempted by a higher-priority run of the same tenant.
    Preempted {
        /// The run that needs the devices.
        claimant: RunId,
    },
    /// Preempted because the run borrowed quota and the tenant that owns the quota needs it back.
    Reclaimed {
        /// The quota owner's run that needs the devices.
        claimant: RunId,
    },
    /// Preempted because the tenant borrowed more than its fair share.
    FairShare {
        /// The run that needs the devices.
        claimant: RunId,
    },
    /// Preempted by a run that has used less GPU time, in a time-sharing pool.
    TimeSlice {
        /// The run that needs the devices.
        claimant: RunId,
    },
    /// Migrated within a time-sharing pool to make room for a larger run.
    Moved {
        /// The larger run.
        claimant: RunId,
    },
    /// Inactive for longer than the stall timeout.
    Stalled,
}

impl StopReason {
    /// Returns the preempting run, if any.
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
            | Self::Reserved { .. }
            | Self::Quarantined { .. } => None,
        }
    }

    /// Whether this is an eviction, quarantine or preemption, which requeues the run without using up a retry.
    pub fn is_platform_initiated(&self) -> bool {
        matches!(
            self,
            Self::Evicted | Self::Reserved { .. } | Self::Quarantined { .. }
        ) || self.preemptor().is_some()
    }
}

/// One node's part of an attempt.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Rank {
    pub node: NodeName,
    /// The GPU shares allocated to this rank. Empty for a CPU-only run.
    pub devices: Vec<DeviceGrant>,
    pub cpu_milli: u64,
    pub memory_mib: u64,
    pub phase: RankPhase,
    /// Progress message during preparation.
    pub detail: Option<String>,
    /// Mechanism by which the node enforces the rank's resource limits.
    pub enforcement: Option<String>,
    pub end: Option<RankEnd>,
    /// Time until which the rank is charged.
    pub released_us: Option<u64>,
    /// When the coordinator learned of the end and freed the resources, if later than `released_us`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub known_us: Option<u64>,
    /// Address at which a model replica serves requests. Set only while the replica is ready.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// When the replica first became ready.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ready_us: Option<u64>,
    /// Whether the rank's node was removed with data that it had not uploaded.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_missing_uploads: bool,
    /// The reserved CPUs and memory with their prices, once they have had a price.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub host_grants: Vec<DeviceGrant>,
}

/// The share of one device that is allocated to a rank, and its price.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct DeviceGrant {
    pub device: DeviceId,
    pub index: u32,
    pub model: String,
    pub share_milli: u32,
    pub memory_mib: u64,
    pub simulated: bool,
    /// Initial price per GPU-hour, in millionths of the currency.
    pub price_per_gpu_hour_micro: u64,
    /// Price changes while the rank held the device, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub later_prices: Vec<GrantPriceChange>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RankEnd {
    pub kind: EndKind,
    /// Additional detail. May be empty.
    pub message: String,
}

/// The cause of a rank's exit.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EndKind {
    /// The process exited on its own.
    Exited {
        code: i32,
    },
    /// Killed by a signal that the platform did not send.
    Signaled {
        signal: i32,
    },
    /// Stopped at the coordinator's request.
    Stopped,
    TimeLimit,
    LaunchFailed {
        /// Whether the node, rather than the workload, caused the failure.
        node_fault: bool,
    },
    /// Stopped by the node's agent, because the agent could not renew its lease with the coordinator.
    Fenced,
    /// The node was lost or rebooted, or the launcher disappeared.
    Lost,
    OutOfMemory,
}

impl EndKind {
    /// Whether the process exited with 0.
    pub fn is_success(&self) -> bool {
        matches!(self, Self::Exited { code: 0 })
    }

    /// Whether the program itself caused the exit. `SIGKILL` counts as external, since OOM kills have their own kind.
    pub fn is_crash(&self) -> bool {
        const SIGKILL: i32 = 9;
        match self {
            Self::Exited { .. } | Self::OutOfMemory => true,
            Self::Signaled { signal } => *signal != SIGKILL,
            _ => false,
        }
    }

    /// Whether this is an infrastructure failure, which does not use up a retry.
    pub fn is_loss(&self) -> bool {
        matches!(
            self,
            Self::Lost | Self::Fenced | Self::LaunchFailed { node_fault: true }
        )
    }
}

impl Run {
    /// Returns the person whose limits and budgets the run counts towards.
    pub fn person(&self) -> &UserName {
        self.spec
            .spender
            .as_ref()
            .map_or(&self.user, |spender| &spender.person)
    }

    pub fn submitter_tenant(&self) -> &TenantName {
        self.home.as_ref().unwrap_or(&self.tenant)
    }

    pub fn last_attempt(&self) -> Option<&Attempt> {
        self.attempts.last()
    }

    /// Returns why the run's data could not be fetched, or else how its last attempt ended.
    pub fn last_end(&self) -> Option<&RankEnd> {
        self.prefetch_failure
            .as_deref()
            .or_else(|| self.last_attempt()?.end.as_ref())
    }

    pub fn data(&self) -> RunData<'_> {
        RunData::new(&self.tenant, &self.spec)
    }

    /// Returns the nodes that fetch the run's data sets while it waits.
    pub fn prefetch_nodes(&self) -> impl Iterator<Item = &NodeName> {
        self.prefetch.iter().flat_map(|prefetch| &prefetch.nodes)
    }

    /// Returns how long a stopping run gets to save a checkpoint. This is 0 if the run did not ask for a warning, will
    /// not resume, is giving back borrowed quota, or has a rank that has already ended.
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

    /// Whether the run asked to be warned before a stop, and the reason for this stop allows time for a checkpoint.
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
                        | StopReason::Reserved { .. }
                )
            )
    }

    pub fn next_attempt(&self) -> u32 {
        u32::try_from(self.attempts.len())
            .unwrap_or(u32::MAX)
            .saturating_add(1)
    }

    pub fn attempt(&self, number: u32) -> Option<&Attempt> {
        self.attempts.get((number as usize).checked_sub(1)?)
    }

    /// Returns the pool in which `attempt` was placed.
    pub fn pool_of<'a>(&'a self, attempt: &'a Attempt) -> Option<&'a PoolName> {
        attempt.pool.as_ref().or(self.spec.pool.as_ref())
    }

    /// Returns the pool of the last attempt, or `None` if the run was never placed.
    pub fn last_pool(&self) -> Option<&PoolName> {
        self.pool_of(self.last_attempt()?)
    }

    pub fn is_ended(&self) -> bool {
        matches!(self.phase, RunPhase::Ended { .. })
    }

    /// Whether the run holds quota, but still waits for a host cluster to start its nodes.
    pub fn awaits_host(&self) -> bool {
        self.phase == RunPhase::Active && self.last_attempt().is_some_and(|one| one.awaits_host)
    }

    /// Returns the milli-GPUs whose time counts as used: those held, unless the run waits for a host cluster.
    pub fn working_milli(&self) -> u64 {
        if self.awaits_host() {
            0
        } else {
            self.held_milli()
        }
    }

    /// Returns the placement time of the active attempt, if any.
    pub fn held_since_us(&self) -> Option<u64> {
        (self.phase == RunPhase::Active)
            .then(|| self.last_attempt().map(|attempt| attempt.placed_us))
            .flatten()
    }

    /// Returns the stop reason of the last attempt, if any.
    pub fn stop_reason(&self) -> Option<&StopReason> {
        self.last_attempt()?.stopping.as_ref()
    }

    /// Whether the run is active, preemptible and not already stopping.
    pub fn can_be_preempted(&self) -> bool {
        self.spec.preemptible && self.phase == RunPhase::Active && self.stop_reason().is_none()
    }

    /// Whether the run has a checkpoint to resume from, or allows restarting from scratch.
    pub fn is_restartable(&self) -> bool {
        // A workspace's saves do not include the memory of its kernels.
        self.spec.launch.allow_restart
            || self.spec.launch.workspace.is_none()
                && self
                    .attempts
                    .iter()
                    .any(|attempt| attempt.checkpointed_us.is_some())
    }

    /// Returns the ranks of the last attempt that have not ended.
    pub fn live_ranks(&self) -> impl Iterator<Item = &Rank> {
        self.last_attempt()
            .into_iter()
            .flat_map(|attempt| &attempt.members)
            .filter(|member| member.phase != RankPhase::Ended)
    }

    /// Returns the milli-GPUs currently held, excluding ranks that have ended.
    pub fn held_milli(&self) -> u64 {
        self.last_attempt().map_or(0, Attempt::held_milli)
    }

    /// Returns the time of the active attempt's last checkpoint, or else its placement. `None` if not active.
    pub fn unsaved_since_us(&self) -> Option<u64> {
        let held_since_us = self.held_since_us()?;
        let checkpointed_us = self.last_attempt()?.checkpointed_us.unwrap_or(0);
        Some(held_since_us.max(checkpointed_us))
    }

    /// Returns the work that a stop at `now_us` would lose, in milli-GPU microseconds.
    pub fn unsaved_work(&self, now_us: u64) -> u128 {
        let since_us = self.unsaved_since_us().unwrap_or(now_us);
        u128::from(self.working_milli()) * u128::from(now_us.saturating_sub(since_us))
    }

    /// Returns the total duration of the ended attempts.
    pub fn held_us(&self) -> u64 {
        self.attempts
            .iter()
            .filter_map(|attempt| Some(attempt.ended_us?.saturating_sub(attempt.placed_us)))
            .fold(0, u64::saturating_add)
    }

    pub fn waiting_since_us(&self) -> u64 {
        let mut latest_first = self.attempts.iter().rev();
        let ended_us = latest_first.find_map(|attempt| attempt.ended_us);
        ended_us.unwrap_or(self.submitted_us)
    }

    /// Returns the GPU time used by the ended ranks of all attempts, in milli-GPU microseconds.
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
    pub fn gpu_memory_mib(&self) -> u64 {
        self.devices.iter().map(|grant| grant.memory_mib).sum()
    }

    /// Returns the charge per microsecond, in the units of [`crate::budgets::CHARGE_PER_MICRO`].
    pub fn charge_rate(&self) -> u128 {
        self.charged_grants().map(DeviceGrant::charge_rate).sum()
    }
}

impl Attempt {
    /// Returns the GPU shares allocated to the ranks that have not ended.
    pub fn live_grants(&self) -> impl Iterator<Item = &DeviceGrant> {
        self.members
            .iter()
            .filter(|member| member.phase != RankPhase::Ended)
            .flat_map(|member| &member.devices)
    }

    /// Returns the milli-GPUs that the attempt still holds.
    pub fn held_milli(&self) -> u64 {
        self.live_grants()
            .map(|grant| u64::from(grant.share_milli))
            .sum()
    }

    pub fn is_ended(&self) -> bool {
        self.members
            .iter()
            .all(|member| member.phase == RankPhase::Ended)
    }
}

/// A change of a device's price while a rank holds the device.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrantPriceChange {
    pub from_us: u64,
    pub price_per_gpu_hour_micro: u64,
}
