//! What can be wrong with a plan, with the numbers that show it.

use platform_spec::{DeviceId, NodeName, PoolName, RunId, TenantName};

/// One thing that is wrong with a plan. Amounts of devices are in thousandths, memory in MiB.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Violation {
    /// Its devices are of several models, where quota is stated by model.
    MixedModels {
        /// Run.
        run: RunId,
    },
    /// It gives devices to a run that is not there or does not wait.
    NotQueued {
        /// That run.
        run: RunId,
    },
    /// It gives devices to a run that may not start yet: its back-off is not over, or a budget is spent.
    Blocked {
        /// That run.
        run: RunId,
    },
    /// It gives one run devices twice.
    PlacedTwice {
        /// That run.
        run: RunId,
    },
    /// The attempt is not the next one.
    WrongAttempt {
        /// Run.
        run: RunId,
        /// As planned.
        planned: u32,
        /// As it must be.
        next: u64,
    },
    /// A gang is not whole.
    IncompleteGang {
        /// Run.
        run: RunId,
        /// Members planned.
        planned: usize,
        /// Members asked for.
        requested: u32,
    },
    /// Two members of a run are on one node.
    SharedNode {
        /// Run.
        run: RunId,
        /// That node.
        node: NodeName,
    },
    /// A node takes no member of the run at all.
    WrongNode {
        /// Run.
        run: RunId,
        /// That node.
        node: NodeName,
        /// Why.
        reason: &'static str,
    },
    /// A member gets too few or too many devices, one twice, or one that its node has not.
    WrongDevices {
        /// Run.
        run: RunId,
        /// Where.
        node: NodeName,
        /// Distinct devices of that node in the plan.
        found: u64,
        /// Devices in the plan.
        planned: u64,
        /// Devices asked for.
        requested: u64,
    },
    /// A device is of another model than was asked for.
    WrongModel {
        /// Run.
        run: RunId,
        /// Device.
        device: DeviceId,
        /// Its model.
        model: String,
    },
    /// A device would be given more than once.
    DeviceOvercommitted {
        /// Run that is too much.
        run: RunId,
        /// Device.
        device: DeviceId,
        /// Thousandths that would be held; at most 1000.
        share_milli: u64,
        /// Memory that would be held.
        memory_mib: u64,
        /// Memory that there is to hold.
        allocatable_mib: u64,
    },
    /// A node has not so much CPU or memory.
    NodeOvercommitted {
        /// Run that is too much.
        run: RunId,
        /// Node.
        node: NodeName,
        /// CPU that would be reserved, in thousandths.
        cpu_milli: u64,
        /// Memory that would be reserved.
        memory_mib: u64,
    },
    /// A tenant would hold more than its ceiling.
    OverLimit {
        /// Run that is too much.
        run: RunId,
        /// Whose ceiling.
        tenant: TenantName,
        /// What it holds.
        used_milli: u64,
        /// What the run asks.
        requested_milli: u64,
        /// The ceiling.
        limit_milli: u64,
    },
    /// A run that may not be preempted borrows.
    NonPreemptibleBorrows {
        /// Run.
        run: RunId,
        /// What of it is above the guarantee.
        borrowed_milli: u64,
    },
    /// It borrows what its owners do not lend.
    OverLendingLimit {
        /// Run.
        run: RunId,
        /// What it asks.
        requested_milli: u64,
        /// Idle in the pool.
        idle_milli: u64,
        /// Of that, kept for its owners.
        unlendable_milli: u64,
    },
    /// A run of the same tenant that stands behind this one and asks for no less was placed, and this one
    /// was not.
    Overtaken {
        /// Run that still waits.
        run: RunId,
        /// Run that was placed.
        by: RunId,
    },
    /// A run that borrows was placed where one that is owed it would have fitted.
    BorrowerPlacedFirst {
        /// Run that still waits, within its guarantee.
        run: RunId,
        /// Nodes on which a member would fit without those that borrow.
        fitting: usize,
        /// Members.
        ranks: u32,
    },
    /// A run waits that may start and fits on what is idle.
    MissedPlacement {
        /// Run.
        run: RunId,
        /// Nodes on which a member fits, without those that may be kept for others.
        fitting: usize,
        /// Members.
        ranks: u32,
    },
    /// It takes the room that a run waits for until those stopped for it have left.
    TakesNominatedCapacity {
        /// The run that waits for them.
        preemptor: RunId,
    },
    /// A member lies over several islands where one has room for it.
    SplitOverIslands {
        /// Run.
        run: RunId,
        /// Where the member lies.
        node: NodeName,
        /// The node with such an island.
        fits_on: NodeName,
    },
    /// A gang lies in more racks than hold it, or where it is to be spread in fewer than there are.
    WrongRacks {
        /// Run.
        run: RunId,
        /// Racks it lies in.
        racks: usize,
        /// Racks that it had to.
        needed: usize,
    },
    /// A run that has devices kept would not fit there at the promised start, though all limits were kept.
    InfeasibleReservation {
        /// Run.
        run: RunId,
        /// Where it would not fit.
        node: NodeName,
        /// The promised start.
        start_us: u64,
    },
    /// A run is placed on devices that are kept for another and may be there for too long.
    DelaysReservation {
        /// Who they are kept for.
        run: RunId,
        /// Who is placed there.
        by: RunId,
        /// When that one will have left; `None`: nobody knows.
        end_us: Option<u64>,
        /// By when it must.
        until_us: u64,
    },
    /// It stops an attempt that is not alive or is stopping already, or stops one twice.
    NotStoppable {
        /// That run.
        run: RunId,
    },
    /// It stops a run for one that does not wait, or that it gives devices to.
    InvalidPreemptor {
        /// The run that is stopped.
        run: RunId,
        /// For this one.
        preemptor: RunId,
    },
    /// The two are in different pools.
    OtherPool {
        /// The run that is stopped.
        run: RunId,
        /// Its pool.
        pool: Option<PoolName>,
        /// For this one.
        preemptor: RunId,
    },
    /// It stops a run that may not be preempted.
    Unpreemptible {
        /// That run.
        run: RunId,
    },
    /// It stops a run before its first while is over.
    WithinMinRunTime {
        /// That run.
        run: RunId,
        /// Until when it is left alone.
        exempt_until_us: u64,
    },
    /// A run is stopped for one that may not take from it.
    PreemptionNotPermitted {
        /// The run that is stopped.
        run: RunId,
        /// For this one.
        preemptor: RunId,
        /// Why it may not.
        reason: String,
    },
    /// A claimant would fit and stand although one of its victims went on.
    UnnecessaryVictim {
        /// The run that is stopped.
        run: RunId,
        /// For this one.
        preemptor: RunId,
        /// Nodes on which a member would fit all the same.
        fitting: usize,
        /// Members.
        ranks: u32,
    },
    /// A claimant would not fit though all of its victims had left.
    InsufficientVictims {
        /// The run they are stopped for.
        preemptor: RunId,
        /// Nodes on which a member would fit.
        fitting: usize,
        /// Members.
        ranks: u32,
    },
    /// A claimant would fit, and yet not be let.
    PreemptorOverQuota {
        /// The run others are stopped for.
        preemptor: RunId,
        /// What would hold it up.
        reason: String,
    },
    /// What the plan's claimants want does not fit beside each other.
    PreemptorsConflict {
        /// The first that would find no nodes of its own.
        preemptor: RunId,
    },
}
