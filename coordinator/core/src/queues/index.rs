//! The runs that wait, by pool, tenant and shape, so that a plan looks at the head of each line and
//! never along it: equal runs behind one that found no room would find none either.
//!
//! A run that names several pools stands in the lines of each: apart from those who name that pool
//! sooner, for they go before it.
//!
//! Derived from the runs and not stored: [`crate::state::State::reindex`] makes it anew.

use super::types::QueuePosition;
use crate::runs::Run;
use platform_spec::{PoolName, RankDemand, RunId, TenantName};
use std::collections::{BTreeMap, BTreeSet};

/// Where a waiting run is filed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueEntry {
    /// Its place among its tenant's.
    pub position: QueuePosition,
    /// When it will have waited as long as its pool lets a run wait behind others, if nothing happens
    /// to it until then.
    pub due_us: Option<u64>,
}

/// What makes two waiting runs of a tenant alike to the scheduler.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Shape {
    /// What each member asks, without what the policy's caps have to say.
    pub demand: RankDemand,
    /// Members.
    pub nodes: u32,
    /// Whether it may borrow.
    pub preemptible: bool,
    /// Whether it stops nobody of its tenant: one that does not must not stand before one that may.
    pub never_preempts: bool,
    /// Model whose cap binds it.
    pub model: Option<String>,
    /// Longest time to run: what ends soon may use what is kept for others later.
    pub time_limit_ms: Option<u64>,
}

impl Shape {
    fn of(run: &Run) -> Self {
        Self {
            demand: run.spec.demand(),
            nodes: run.spec.nodes,
            preemptible: run.spec.preemptible,
            never_preempts: run.spec.never_preempts,
            model: run.spec.model.clone(),
            time_limit_ms: run.spec.time_limit_ms,
        }
    }
}

/// One tenant's waiting runs in a pool.
pub type ShapeQueues = BTreeMap<Shape, BTreeSet<QueuePosition>>;

/// The lines of each pool, by tenant.
type QueuesByPool = BTreeMap<PoolName, BTreeMap<TenantName, ShapeQueues>>;

/// Every waiting run.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Queues {
    /// By how many pools the runs name before that one: 0 is the first choice.
    choices: BTreeMap<usize, QueuesByPool>,
    /// Where each stands, by its choice.
    entries: BTreeMap<(RunId, usize), QueueEntry>,
    /// Who is due when.
    due: BTreeSet<(u64, RunId)>,
}

impl Queues {
    /// Files a run in each of its pools, where `file` says for that pool.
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

    /// Takes a run out of the lines of all its pools.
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

    /// Whether this run waits here.
    pub fn contains(&self, run: &Run) -> bool {
        self.entries.contains_key(&(run.id, 0))
    }

    /// The place of a run that waits, in its first pool.
    pub fn position(&self, run: RunId) -> Option<QueuePosition> {
        self.entries.get(&(run, 0)).map(|entry| entry.position)
    }

    /// The first run that is due by now to be filed anew.
    pub(super) fn due_by(&self, now_us: u64) -> Option<RunId> {
        let (due_us, run) = self.due.first()?;
        (*due_us <= now_us).then_some(*run)
    }

    /// Pools that anything which waits names first, with each tenant's lines.
    pub fn pools(&self) -> impl Iterator<Item = (&PoolName, &BTreeMap<TenantName, ShapeQueues>)> {
        self.choices.get(&0).into_iter().flatten()
    }

    /// Pools in which anything waits that names others before, with how many, fewest first, and each
    /// tenant's lines.
    pub fn fallbacks(
        &self,
    ) -> impl Iterator<Item = (usize, &PoolName, &BTreeMap<TenantName, ShapeQueues>)> {
        self.choices.range(1..).flat_map(|(choice, pools)| {
            let pools = pools.iter();
            pools.map(|(pool, tenants)| (*choice, pool, tenants))
        })
    }

    /// A run that waits and its equals behind it in its first pool, in order; nothing if it does not
    /// wait.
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

    /// The lines of its tenant in its first pool.
    fn first_pool_queues(&self, run: &Run) -> Option<&ShapeQueues> {
        self.queues(run.spec.pool.as_ref()?, &run.tenant)
    }

    /// How many runs wait that name a pool first.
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

    /// The first of a tenant's waiting runs that name a pool first.
    pub fn first_of(&self, pool: &PoolName, tenant: &TenantName) -> Option<RunId> {
        self.queues(pool, tenant)?
            .values()
            .filter_map(|queue| queue.first())
            .min()
            .map(|position| position.run())
    }

    /// Every run that may start in a pool, in no order that matters.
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

    /// A tenant's waiting runs that name a pool first, first to be looked at first.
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

    /// Runs of its tenant ahead of this one in its first pool; `None` when it does not wait.
    pub fn ahead(&self, run: &Run) -> Option<u64> {
        let position = self.position(run.id)?;
        Some(self.ahead_of(run.spec.pool.as_ref()?, &run.tenant, position))
    }

    /// Runs of a tenant that name a pool first and wait there ahead of this place.
    pub fn ahead_of(&self, pool: &PoolName, tenant: &TenantName, position: QueuePosition) -> u64 {
        self.queues(pool, tenant)
            .into_iter()
            .flat_map(BTreeMap::values)
            .map(|queue| queue.range(..position).count() as u64)
            .sum()
    }
}

/// Takes a run out of its line in a pool, and what is empty then out of what it is in.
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

/// Moments that something waits for, first to come first. Derived from the runs and not stored.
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
