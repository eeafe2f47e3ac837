//! The violations that the checker reports.

use platform_spec::{DeviceId, NodeName, PoolName, RunId, TenantName};

/// A scheduling rule that a plan violates. GPU amounts are in milli-GPUs, memory in MiB.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Violation {
    /// A run within its quota has waited beyond the bound, although no guaranteed run keeps it off these nodes.
    GuaranteeMissed {
        run: RunId,
        nodes: Vec<NodeName>,
    },
    /// A placement mixes GPU models in a pool with per-model quotas.
    MixedModels {
        run: RunId,
    },
    /// A placed or reserved run does not exist or is not queued.
    NotQueued {
        run: RunId,
    },
    /// A placed run is blocked by a retry back-off or an exhausted budget.
    Blocked {
        run: RunId,
    },
    /// A run is placed, preempts or reserves although it would exceed a usage limit.
    OverUsageLimit {
        run: RunId,
        limit: &'static str,
    },
    PlacedTwice {
        run: RunId,
    },
    WrongAttempt {
        run: RunId,
        planned: u32,
        next: u64,
    },
    IncompleteGang {
        run: RunId,
        planned: usize,
        requested: u32,
    },
    /// Two ranks of a run are on the same node.
    SharedNode {
        run: RunId,
        node: NodeName,
    },
    WrongNode {
        run: RunId,
        node: NodeName,
        reason: &'static str,
    },
    /// A rank has the wrong number of devices, a duplicate device, or a device that is not on its node.
    WrongDevices {
        run: RunId,
        node: NodeName,
        /// Number of distinct planned devices that exist on the node.
        found: u64,
        planned: u64,
        requested: u64,
    },
    /// A device does not have the requested GPU model.
    WrongModel {
        run: RunId,
        device: DeviceId,
        model: String,
    },
    DeviceOvercommitted {
        run: RunId,
        device: DeviceId,
        /// Allocated share of the device after the placement, in thousandths. At most 1000 is allowed.
        share_milli: u64,
        /// Total allocated memory after the placement.
        memory_mib: u64,
        allocatable_mib: u64,
    },
    NodeOvercommitted {
        run: RunId,
        node: NodeName,
        /// Total allocated millicores after the placement.
        cpu_milli: u64,
        /// Total allocated memory after the placement.
        memory_mib: u64,
    },
    /// A tenant would exceed its GPU limit.
    OverLimit {
        run: RunId,
        tenant: TenantName,
        used_milli: u64,
        requested_milli: u64,
        limit_milli: u64,
    },
    NonPreemptibleBorrows {
        run: RunId,
        /// Requested milli-GPUs that exceed the tenant's guaranteed quota.
        borrowed_milli: u64,
    },
    /// A run borrows more idle quota than the owning tenants' lending limits allow.
    OverLendingLimit {
        run: RunId,
        requested_milli: u64,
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
    /// A run on borrowed quota takes capacity that a run within its tenant's guaranteed quota could have used.
    BorrowerPlacedFirst {
        /// The run that stays queued although it is within its tenant's guaranteed quota.
        run: RunId,
        /// Number of nodes on which a rank of the queued run would fit, had the borrowing runs not been placed.
        fitting: usize,
        ranks: u32,
    },
    /// An eligible run stays queued although it fits on idle capacity.
    MissedPlacement {
        run: RunId,
        /// Number of nodes that fit a rank, excluding those that may be reserved for other runs.
        fitting: usize,
        ranks: u32,
    },
    /// A placement takes capacity that is being freed for a run that preempted others.
    TakesNominatedCapacity {
        preemptor: RunId,
    },
    /// A rank's GPUs span several islands (groups of GPUs with a fast interconnect), although it fits in one.
    SplitOverIslands {
        run: RunId,
        node: NodeName,
        /// A node on which the rank fits in one island (a group of GPUs with a fast interconnect).
        fits_on: NodeName,
    },
    /// A multi-node run spans more racks than necessary, or fewer than possible if it requested spreading.
    WrongRacks {
        run: RunId,
        racks: usize,
        needed: usize,
    },
    /// A run would not fit at its reserved start time even if all time limits hold.
    InfeasibleReservation {
        run: RunId,
        /// The node on which the run would not fit.
        node: NodeName,
        start_us: u64,
    },
    /// A run placed on reserved devices might still be running when the reservation starts.
    DelaysReservation {
        run: RunId,
        /// The run that was placed on the reserved devices ahead of the reservation (backfilled).
        by: RunId,
        /// Latest end time of the backfilled run, or `None` if it has no time limit.
        end_us: Option<u64>,
        /// Time by which the backfilled run must end.
        until_us: u64,
    },
    /// A preempted attempt is not active, is already stopping, or is preempted twice.
    NotStoppable {
        run: RunId,
    },
    /// The run for which others are preempted (the preemptor) is not queued, or is placed by the same plan.
    InvalidPreemptor {
        run: RunId,
        preemptor: RunId,
    },
    OtherPool {
        run: RunId,
        pool: Option<PoolName>,
        preemptor: RunId,
    },
    /// A non-preemptible run is preempted.
    Unpreemptible {
        run: RunId,
    },
    WithinMinRunTime {
        run: RunId,
        /// Time until which the minimum run time protects the run from preemption.
        exempt_until_us: u64,
    },
    /// The priority and quota rules do not permit a preemption.
    PreemptionNotPermitted {
        run: RunId,
        preemptor: RunId,
        reason: String,
    },
    /// A run is preempted needlessly: the queued run (`preemptor`) could start without stopping it.
    UnnecessaryVictim {
        run: RunId,
        preemptor: RunId,
        /// Number of nodes that fit a rank even if this victim keeps running.
        fitting: usize,
        ranks: u32,
    },
    /// A trial of a sweep is preempted although a worse trial could have made room instead.
    BetterTrialPreempted {
        run: RunId,
        worse: RunId,
    },
    /// A queued run would not fit even after all the runs preempted for it have ended.
    InsufficientVictims {
        preemptor: RunId,
        /// Number of nodes that would fit a rank.
        fitting: usize,
        ranks: u32,
    },
    /// A queued run would fit after preempting others, but a quota would still block it.
    PreemptorOverQuota {
        preemptor: RunId,
        reason: String,
    },
    /// The queued runs for which the plan preempts others cannot all be given distinct nodes.
    PreemptorsConflict {
        /// The first preempting run for which too few nodes are left.
        preemptor: RunId,
    },
}
