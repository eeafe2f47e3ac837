//! What is derived from the runs (and from the nodes) and kept beside them, so that a plan
//! never scans: the queues, which runs are active, stopping or owed a place, what each tenant holds, and who
//! ran what last. Not stored in a snapshot.

use crate::arrays::ArrayProgress;
use crate::dependencies::Dependents;
use crate::nodes::Capacity;
use crate::placement::Locality;
use crate::queues::{Queues, Timers};
use crate::quotas::ModelUse;
use crate::runs::Run;
use platform_spec::{ArrayId, PoolName, RunId, TenantName};
use std::collections::{BTreeMap, BTreeSet};

/// Runs that may be preempted and that nobody has told to stop, by pool and tenant, each with its
/// priority before its id: the lowest first.
pub type PreemptibleRuns = BTreeMap<PoolName, BTreeMap<TenantName, BTreeSet<(i32, RunId)>>>;

/// A run has started, or has been told to stop or ended.
pub(crate) fn index_preemptible(preemptible: &mut PreemptibleRuns, run: &Run, is_added: bool) {
    let Some(pool) = run.last_pool().filter(|_| run.spec.preemptible) else {
        return;
    };
    let entry = (run.spec.priority, run.id);
    if is_added {
        let tenants = preemptible.entry(pool.clone()).or_default();
        tenants.entry(run.tenant.clone()).or_default().insert(entry);
        return;
    }
    let Some(tenants) = preemptible.get_mut(pool) else {
        return;
    };
    if let Some(runs) = tenants.get_mut(&run.tenant) {
        runs.remove(&entry);
        if runs.is_empty() {
            tenants.remove(&run.tenant);
        }
    }
    if tenants.is_empty() {
        preemptible.remove(pool);
    }
}

/// What [`State`] computes from its facts and updates with every entry, so that admission and plans need no scan.
/// [`super::State::violations`] compares it with a fresh computation.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct DerivedIndexes {
    /// What there is and what is free, by pool.
    pub capacity: Capacity,
    /// Runs that wait, by pool and tenant.
    pub queues: Queues,
    /// Runs to which something happens at a known time.
    pub timers: Timers,
    /// Runs whose last attempt is alive.
    pub active: BTreeSet<RunId>,
    /// Runs that may be preempted and have not been told to stop.
    pub preemptible: PreemptibleRuns,
    /// Runs whose last attempt is alive and has been told to stop.
    pub stopping: BTreeSet<RunId>,
    /// Waiting runs for which others were stopped.
    pub preemptors: BTreeSet<RunId>,
    /// Which nodes hold an image, and where each package ran last.
    pub locality: Locality,
    /// Thousandths of devices that each tenant holds, by pool, with those of the tenants below it.
    pub used_milli: BTreeMap<TenantName, BTreeMap<PoolName, u64>>,
    /// The part of it that runs hold which have been told to stop.
    pub stopping_milli: BTreeMap<TenantName, BTreeMap<PoolName, u64>>,
    /// The same by device model, in pools where a quota names a model.
    pub model_use: ModelUse,
    /// Runs that start only after others have ended.
    pub dependents: Dependents,
    /// GPU memory that the runs of each model hold, where the policy caps the sum.
    pub memory_sums_mib: BTreeMap<String, u64>,
    /// Elements of each array, by what they are doing.
    pub array_progress: BTreeMap<ArrayId, ArrayProgress>,
}
