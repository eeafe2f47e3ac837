//! The violations that the checker reports.

use platform_spec::{DeviceId, NodeName, PoolName, RunId, TenantName};

/// A scheduling rule that a plan violates. GPU amounts are in milli-GPUs, memory in MiB.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Violation {
    /// A placement mixes GPU models in a pool with per-model quotas.
    MixedModels {
        /// The offending run.
        run: RunId,
    },
    /// A placed or reserved run does not exist or is not queued.
    NotQueued {
        /// The offending run.
        run: RunId,
    },
    /// A placed run is blocked by a retry back-off or an exhausted budget.
    Blocked {
        /// The offending run.
        run: RunId,
    },
    /// A run is placed twice.
    PlacedTwice {
        /// The offending run.
        run: RunId,
    },
    /// A placement has the wrong attempt number.
    WrongAttempt {
        /// The offending run.
        run: RunId,
        /// Attempt number in the plan.
        planned: u32,
        /// Expected attempt number.
        next: u64,
    },
    /// A gang has the wrong number of ranks.
    IncompleteGang {
        /// The offending run.
        run: RunId,
        /// Number of ranks in the plan.
        planned: usize,
        /// Number of ranks requested.
        requested: u32,
    },
    /// Two ranks of a run are on the same node.
    SharedNode {
        /// The offending run.
        run: RunId,
        /// The shared node.
        node: NodeName,
    },
    /// A rank is placed on an ineligible node.
    WrongNode {
        /// The offending run.
        run: RunId,
        /// The ineligible node.
        node: NodeName,
        /// Why the node is ineligible.
        reason: &'static str,
    },
    /// A rank has the wrong number of devices, a duplicate device, or a device that is not on its node.
    WrongDevices {
        /// The offending run.
        run: RunId,
        /// The rank's node.
        node: NodeName,
        /// Number of distinct planned devices that exist on the node.
        found: u64,
        /// Number of devices in the plan.
        planned: u64,
        /// Number of devices requested.
        requested: u64,
    },
    /// A device does not have the requested GPU model.
    WrongModel {
        /// The offending run.
        run: RunId,
        /// The mismatched device.
        device: DeviceId,
        /// The device's GPU model.
        model: String,
    },
    /// A device's share or memory is overcommitted.
    DeviceOvercommitted {
        /// The run that does not fit.
        run: RunId,
        /// The overcommitted device.
        device: DeviceId,
        /// Total share after the placement. The maximum is 1000.
        share_milli: u64,
        /// Total allocated memory after the placement.
        memory_mib: u64,
        /// Allocatable memory of the device.
        allocatable_mib: u64,
    },
    /// A node's CPU or memory is overcommitted.
    NodeOvercommitted {
        /// The run that does not fit.
        run: RunId,
        /// The overcommitted node.
        node: NodeName,
        /// Total allocated millicores after the placement.
        cpu_milli: u64,
        /// Total allocated memory after the placement.
        memory_mib: u64,
    },
    /// A tenant would exceed its GPU limit.
    OverLimit {
        /// The run that exceeds the limit.
        run: RunId,
        /// The tenant whose limit is exceeded.
        tenant: TenantName,
        /// The tenant's current usage.
        used_milli: u64,
        /// The run's GPU request.
        requested_milli: u64,
        /// The tenant's limit.
        limit_milli: u64,
    },
    /// A non-preemptible run borrows quota.
    NonPreemptibleBorrows {
        /// The offending run.
        run: RunId,
        /// The part of the request above the guarantee.
        borrowed_milli: u64,
    },
    /// A run borrows more than the lending limits allow.
    OverLendingLimit {
        /// The offending run.
        run: RunId,
        /// The run's GPU request.
        requested_milli: u64,
        /// Idle capacity in the pool.
        idle_milli: u64,
        /// Idle capacity that its owners do not lend.
        unlendable_milli: u64,
    },
    /// A queued run is overtaken by a later run of the same tenant that requests at least as much.
    Overtaken {
        /// The run that is still queued.
        run: RunId,
        /// The run that was placed instead.
        by: RunId,
    },
    /// A borrowing run takes capacity that a run within its guarantee could have used.
    BorrowerPlacedFirst {
        /// The queued run that is within its guarantee.
        run: RunId,
        /// Number of nodes that would fit a rank without the borrowers.
        fitting: usize,
        /// Number of ranks requested.
        ranks: u32,
    },
    /// An eligible run stays queued although it fits on idle capacity.
    MissedPlacement {
        /// The queued run.
        run: RunId,
        /// Number of nodes that fit a rank, excluding those that may be reserved for other runs.
        fitting: usize,
        /// Number of ranks requested.
        ranks: u32,
    },
    /// A placement takes the capacity nominated for a pending preemptor.
    TakesNominatedCapacity {
        /// The preemptor that no longer fits.
        preemptor: RunId,
    },
    /// A rank spans several interconnect islands although it fits in one.
    SplitOverIslands {
        /// The offending run.
        run: RunId,
        /// The rank's node.
        node: NodeName,
        /// A node on which the rank fits in one island.
        fits_on: NodeName,
    },
    /// A gang spans more racks than necessary, or a spread gang spans fewer than possible.
    WrongRacks {
        /// The offending run.
        run: RunId,
        /// Number of racks in the placement.
        racks: usize,
        /// Expected number of racks.
        needed: usize,
    },
    /// A run would not fit at its reserved start time even if all time limits hold.
    InfeasibleReservation {
        /// The run with the reservation.
        run: RunId,
        /// The node on which the run would not fit.
        node: NodeName,
        /// The reserved start time.
        start_us: u64,
    },
    /// A run backfilled onto reserved devices may not end in time.
    DelaysReservation {
        /// The run with the reservation.
        run: RunId,
        /// The backfilled run.
        by: RunId,
        /// Latest end time of the backfilled run, or `None` if it has no time limit.
        end_us: Option<u64>,
        /// Time by which the backfilled run must end.
        until_us: u64,
    },
    /// A preempted attempt is not active, is already stopping, or is preempted twice.
    NotStoppable {
        /// The preempted run.
        run: RunId,
    },
    /// A preemptor is not queued, or is placed by the same plan.
    InvalidPreemptor {
        /// The preempted run.
        run: RunId,
        /// The preempting run.
        preemptor: RunId,
    },
    /// Victim and preemptor are in different pools.
    OtherPool {
        /// The preempted run.
        run: RunId,
        /// The victim's pool.
        pool: Option<PoolName>,
        /// The preempting run.
        preemptor: RunId,
    },
    /// A non-preemptible run is preempted.
    Unpreemptible {
        /// The preempted run.
        run: RunId,
    },
    /// A run is preempted before its minimum run time has elapsed.
    WithinMinRunTime {
        /// The preempted run.
        run: RunId,
        /// End of the minimum run time.
        exempt_until_us: u64,
    },
    /// The priority and quota rules do not permit a preemption.
    PreemptionNotPermitted {
        /// The preempted run.
        run: RunId,
        /// The preempting run.
        preemptor: RunId,
        /// Why the preemption is not permitted.
        reason: String,
    },
    /// A preemptor could start without preempting one of its victims.
    UnnecessaryVictim {
        /// The preempted run.
        run: RunId,
        /// The preempting run.
        preemptor: RunId,
        /// Number of nodes that fit a rank even if this victim keeps running.
        fitting: usize,
        /// Number of ranks requested.
        ranks: u32,
    },
    /// A preemptor would not fit even after all of its victims have ended.
    InsufficientVictims {
        /// The preempting run.
        preemptor: RunId,
        /// Number of nodes that would fit a rank.
        fitting: usize,
        /// Number of ranks requested.
        ranks: u32,
    },
    /// A preemptor would fit, but a quota would still block it.
    PreemptorOverQuota {
        /// The preempting run.
        preemptor: RunId,
        /// The quota violation that would block the preemptor.
        reason: String,
    },
    /// The plan's preemptors cannot be matched to distinct nodes.
    PreemptorsConflict {
        /// The first preemptor that cannot be matched.
        preemptor: RunId,
    },
}
