//! Indexes derived from runs and nodes, so that scheduling needs no full scan. Not stored in snapshots.

use crate::arrays::ArrayProgress;
use crate::dependencies::Dependents;
use crate::nodes::Capacity;
use crate::placement::Locality;
use crate::queues::{Queues, Timers};
use crate::quotas::{LimitedUse, ModelUse};
use crate::runs::Run;
use platform_spec::{ArrayId, PoolName, RunId, TenantName};
use std::collections::{BTreeMap, BTreeSet};

/// Preemptible runs that are not already stopping, by pool and tenant, sorted by ascending priority and id.
pub type PreemptibleRuns = BTreeMap<PoolName, BTreeMap<TenantName, BTreeSet<(i32, RunId)>>>;

/// Adds a run to the index when it starts, or removes it when it begins stopping or ends.
pub(crate) fn index_preemptible(preemptible: &mut PreemptibleRuns, run: &Run, is_added: bool) {
    let Some(pool) = run.last_pool().filter(|_| run.spec.preemptible) else {
        return;
    };
    let entry = (run.spec.effective_priority(), run.id);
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

/// Indexes that [`State`] updates with every entry, so that admission and scheduling need no full scan.
/// [`super::State::violations`] compares them with a rebuilt copy.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct DerivedIndexes {
    /// Total and free resources by pool.
    pub capacity: Capacity,
    pub queues: Queues,
    /// Pending run timers, such as retry backoffs and start deadlines.
    pub timers: Timers,
    /// Runs that wait outside the queue for their data sets.
    pub awaiting_data: BTreeSet<RunId>,
    /// Runs whose latest attempt has been placed on nodes and has not ended.
    pub active: BTreeSet<RunId>,
    /// Preemptible runs that are not already stopping.
    pub preemptible: PreemptibleRuns,
    /// Active runs that cannot be preempted.
    pub non_preemptible: BTreeSet<RunId>,
    /// Active runs without GPUs.
    pub without_gpus: BTreeSet<RunId>,
    /// Queued production runs for which quota is set aside, including those that are held.
    pub first_calls: BTreeSet<RunId>,
    /// Active runs that have been asked to stop.
    pub stopping: BTreeSet<RunId>,
    /// Queued runs that have preempted other runs.
    pub preemptors: BTreeSet<RunId>,
    /// Nodes that have each image cached, and the node on which each package last ran.
    pub locality: Locality,
    /// Milli-GPUs allocated to each tenant and its descendants, by pool.
    pub used_milli: BTreeMap<TenantName, BTreeMap<PoolName, u64>>,
    /// Portion of `used_milli` allocated to stopping runs.
    pub stopping_milli: BTreeMap<TenantName, BTreeMap<PoolName, u64>>,
    /// Usage by GPU model, for pools that have quotas per GPU model.
    pub model_use: ModelUse,
    /// Usage of the people, tokens and tenants that have usage limits.
    pub limited_use: LimitedUse,
    /// Runs that wait for dependencies.
    pub dependents: Dependents,
    /// Total GPU memory allocated to each ML model's runs, where the policy caps that total.
    pub memory_sums_mib: BTreeMap<String, u64>,
    /// Elements of each array, grouped by phase.
    pub array_progress: BTreeMap<ArrayId, ArrayProgress>,
}
