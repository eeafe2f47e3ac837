//! Groups queued runs by pool, tenant and scheduling requirements ([`Shape`]). The scheduler examines only the first
//! run of each group: if that run does not fit, neither do the identical runs behind it.
//!
//! A run with several pools is queued in each, behind the runs that list that pool earlier.
//!
//! The index is derived, and [`crate::state::State::reindex`] rebuilds it.

use super::types::QueuePosition;
use crate::prefetch::with_runtime_variant;
use crate::runs::Run;
use platform_spec::{PoolName, Precedence, RankDemand, RunId, TenantName};
use std::collections::{BTreeMap, BTreeSet};

/// A run's entry in one pool's queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueEntry {
    /// Position among the tenant's runs.
    pub position: QueuePosition,
    /// When the run becomes overdue (moves to the front of the queue) if it keeps waiting.
    pub due_us: Option<u64>,
}

/// The properties that make a tenant's queued runs equivalent for scheduling.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Shape {
    /// Resources that each rank requests, before the policy's caps are applied.
    pub demand: RankDemand,
    pub nodes: u32,
    /// Whether the run may borrow quota.
    pub preemptible: bool,
    /// Whether the run never preempts its tenant's other runs. Such runs get their own queue, so that they do not block
    /// runs that can preempt.
    pub never_preempts: bool,
    pub precedence: Option<Precedence>,
    /// ML model whose GPU memory cap applies to the run.
    pub model: Option<String>,
    /// Time limit, which decides whether the run can be backfilled.
    pub time_limit_ms: Option<u64>,
}

impl Shape {
    fn of(run: &Run) -> Self {
        Self {
            demand: with_runtime_variant(run.spec.demand(), &run.spec),
            nodes: run.spec.nodes,
            preemptible: run.spec.preemptible,
            never_preempts: run.spec.never_preempts,
            precedence: run.spec.precedence(),
            model: run.spec.model.clone(),
            time_limit_ms: run.spec.time_limit_ms,
        }
    }
}

/// One tenant's queued runs in a pool, grouped by identical scheduling requirements.
pub type ShapeQueues = BTreeMap<Shape, BTreeSet<QueuePosition>>;

type QueuesByPool = BTreeMap<PoolName, BTreeMap<TenantName, ShapeQueues>>;

#[derive(Debug, Clone, PartialEq, Default)]
pub struct Queues {
    /// Queues keyed by the pool's index in each run's list of pools. 0 is the first choice.
    choices: BTreeMap<usize, QueuesByPool>,
    /// Entries keyed by run and by the pool's index in that run's list of pools.
    entries: BTreeMap<(RunId, usize), QueueEntry>,
    /// Runs ordered by when they become overdue.
    due: BTreeSet<(u64, RunId)>,
}

impl Queues {
    /// Queues a run in each of its pools.
    pub(crate) fn insert(&mut self, run: &Run, entry_for: impl Fn(&PoolName) -> QueueEntry) {
        self.remove(run);
        for (choice, pool) in run.spec.pools().enumerate() {
            let entry = entry_for(pool);
            self.entries.insert((run.id, choice), entry);
            if let Some(due_us) = entry.due_us {
                self.due.insert((due_us, run.id));
            }
            self.choices
                .entry(choice)
                .or_default()
                .entry(pool.clone())
                .or_default()
                .entry(run.tenant.clone())
                .or_default()
                .entry(Shape::of(run))
                .or_default()
                .insert(entry.position);
        }
    }

    pub(crate) fn remove(&mut self, run: &Run) {
        for (choice, pool) in run.spec.pools().enumerate() {
            let Some(entry) = self.entries.remove(&(run.id, choice)) else {
                return;
            };
            if let Some(due_us) = entry.due_us {
                self.due.remove(&(due_us, run.id));
            }
            if let Some(pools) = self.choices.get_mut(&choice) {
                remove_from_pool(pools, pool, run, entry.position);
                if pools.is_empty() {
                    self.choices.remove(&choice);
                }
            }
        }
    }

    pub fn contains(&self, run: &Run) -> bool {
        self.entries.contains_key(&(run.id, 0))
    }

    /// Returns a run's position in its first-choice pool.
    pub fn position(&self, run: RunId) -> Option<QueuePosition> {
        self.entries.get(&(run, 0)).map(|entry| entry.position)
    }

    /// Returns the first run that has waited long enough by `now_us` to move to the queue's front, but has not moved
    /// yet.
    pub(super) fn due_by(&self, now_us: u64) -> Option<RunId> {
        let (due_us, run) = self.due.first()?;
        (*due_us <= now_us).then_some(*run)
    }

    /// Returns the queued runs, grouped by their first-choice pool and their tenant.
    pub fn pools(&self) -> impl Iterator<Item = (&PoolName, &BTreeMap<TenantName, ShapeQueues>)> {
        self.choices.get(&0).into_iter().flatten()
    }

    /// Returns the queues of runs for which the pool is a second or later choice, in order of preference.
    pub fn fallbacks(
        &self,
    ) -> impl Iterator<Item = (usize, &PoolName, &BTreeMap<TenantName, ShapeQueues>)> {
        self.choices.range(1..).flat_map(|(choice, pools)| {
            let pools = pools.iter();
            pools.map(|(pool, tenants)| (*choice, pool, tenants))
        })
    }

    /// Returns `run` and the runs with identical requirements behind it in its first-choice pool. Empty if not queued.
    pub fn same_shape_from(&self, run: &Run) -> impl Iterator<Item = RunId> {
        self.first_pool_queues(run)
            .and_then(|queues| queues.get(&Shape::of(run)))
            .zip(self.position(run.id))
            .into_iter()
            .flat_map(|(queue, position)| queue.range(position..))
            .map(|position| position.run())
    }

    fn queues(&self, pool: &PoolName, tenant: &TenantName) -> Option<&ShapeQueues> {
        self.choices.get(&0)?.get(pool)?.get(tenant)
    }

    fn first_pool_queues(&self, run: &Run) -> Option<&ShapeQueues> {
        self.queues(run.spec.pool.as_ref()?, &run.tenant)
    }

    /// Counts the queued runs whose first choice is `pool`.
    pub fn waiting(&self, pool: &PoolName) -> usize {
        self.choices
            .get(&0)
            .and_then(|pools| pools.get(pool))
            .into_iter()
            .flat_map(BTreeMap::values)
            .flat_map(BTreeMap::values)
            .map(BTreeSet::len)
            .sum()
    }

    /// Returns the tenant's next run among those whose first choice is `pool`.
    pub fn first_of(&self, pool: &PoolName, tenant: &TenantName) -> Option<RunId> {
        self.queues(pool, tenant)?
            .values()
            .filter_map(|queue| queue.first())
            .min()
            .map(|position| position.run())
    }

    /// Returns all runs queued for a pool, in unspecified order.
    pub(super) fn of_pool(&self, pool: &PoolName) -> Vec<RunId> {
        self.choices
            .values()
            .filter_map(|pools| pools.get(pool))
            .flat_map(BTreeMap::values)
            .flat_map(BTreeMap::values)
            .flatten()
            .map(|position| position.run())
            .collect()
    }

    /// Returns the tenant's runs whose first choice is `pool`, in scheduling order.
    pub fn of_tenant(&self, pool: &PoolName, tenant: &TenantName) -> Vec<RunId> {
        let mut positions: Vec<QueuePosition> = self
            .queues(pool, tenant)
            .into_iter()
            .flat_map(BTreeMap::values)
            .flatten()
            .copied()
            .collect();
        positions.sort_unstable();
        positions.into_iter().map(QueuePosition::run).collect()
    }

    /// Counts the tenant's runs ahead of this one in its first-choice pool. `None` if it is not queued.
    pub fn ahead(&self, run: &Run) -> Option<u64> {
        let position = self.position(run.id)?;
        Some(self.ahead_of(run.spec.pool.as_ref()?, &run.tenant, position))
    }

    /// Counts the tenant's runs that are ahead of `position` and have `pool` as their first choice.
    pub fn ahead_of(&self, pool: &PoolName, tenant: &TenantName, position: QueuePosition) -> u64 {
        self.queues(pool, tenant)
            .into_iter()
            .flat_map(BTreeMap::values)
            .map(|queue| queue.range(..position).count() as u64)
            .sum()
    }
}

/// Removes a run from a pool's queue, and prunes empty maps.
fn remove_from_pool(pools: &mut QueuesByPool, pool: &PoolName, run: &Run, position: QueuePosition) {
    let Some(tenants) = pools.get_mut(pool) else {
        return;
    };
    let Some(queues) = tenants.get_mut(&run.tenant) else {
        return;
    };
    let shape = Shape::of(run);
    if let Some(queue) = queues.get_mut(&shape) {
        queue.remove(&position);
        if queue.is_empty() {
            queues.remove(&shape);
        }
    }
    if queues.is_empty() {
        tenants.remove(&run.tenant);
    }
    if tenants.is_empty() {
        pools.remove(pool);
    }
}

/// When held runs may enter the queue and when start deadlines expire, earliest first. Derived from the runs.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Timers {
    pub(super) held: BTreeSet<(u64, RunId)>,
    pub(super) start_by: BTreeSet<(u64, RunId)>,
}

impl Timers {
    pub(super) fn next_us(&self) -> Option<u64> {
        [&self.held, &self.start_by]
            .into_iter()
            .filter_map(|timers| timers.first())
            .map(|(at_us, _)| *at_us)
            .min()
    }
}
