//! Groups queued runs by pool, tenant and scheduling requirements ([`Shape`]). The scheduler examines only the first
//! run of each group: if that run does not fit, neither do the identical runs behind it.
//!
//! A run with several pools is queued in each, behind the runs that list that pool earlier.
//!
//! The index is derived, and [`crate::state::State::reindex`] rebuilds it.

use super::cursor::{PlannedStarts, QueueCursor};
use super::shape_queue::{ShapeQueue, UserStanding};
use super::types::QueuePosition;
use crate::prefetch::with_runtime_variant;
use crate::runs::Run;
use platform_spec::{PoolName, Precedence, RankDemand, RunId, TenantName, UserName, WorkloadSpec};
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
    /// Further models whose caps apply.
    pub attached_models: Vec<String>,
    /// Time limit, which decides whether the run can be backfilled.
    pub time_limit_ms: Option<u64>,
    /// Whether the run belongs to a deployment, and so to no person.
    pub is_serving: bool,
    /// Ids of the tokens whose limits apply to the run.
    pub limited_tokens: Vec<String>,
}

impl Shape {
    fn of(run: &Run) -> Self {
        Self {
            demand: with_runtime_variant(run.spec.demand(), &run.spec),
            nodes: run.spec.nodes,
            is_serving: run.spec.serving.is_some(),
            limited_tokens: run
                .spec
                .spender
                .as_ref()
                .map(|spender| spender.limited_tokens.clone())
                .unwrap_or_default(),
            preemptible: run.spec.preemptible,
            never_preempts: run.spec.never_preempts,
            precedence: run.spec.precedence(),
            model: run.spec.model.clone(),
            attached_models: run.spec.accounting.attached_models.clone(),
            time_limit_ms: run.time_limit_ms(),
        }
    }
}

/// One tenant's queued runs in a pool, grouped by identical scheduling requirements.
pub type ShapeQueues = BTreeMap<Shape, ShapeQueue>;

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
    /// Queues a run in each of its pools. `standings` follows the order of the run's pools.
    pub(crate) fn insert(
        &mut self,
        run: &Run,
        standings: &[Option<UserStanding>],
        entry_for: impl Fn(&PoolName) -> QueueEntry,
    ) {
        self.remove(run);
        for (choice, pool) in run.spec.pools().enumerate() {
            let entry = entry_for(pool);
            let standing = standings.get(choice).copied().flatten();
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
                .insert(entry.position, run.spec.gpu_milli(), run.person(), standing);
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

    /// Re-sorts a person's runs in all of a tenant's queues for a pool.
    pub(crate) fn set_standing(
        &mut self,
        pool: &PoolName,
        tenant: &TenantName,
        person: &UserName,
        standing: UserStanding,
    ) {
        let queues = self
            .choices
            .values_mut()
            .filter_map(|pools| pools.get_mut(pool)?.get_mut(tenant));
        for queue in queues.flat_map(BTreeMap::values_mut) {
            queue.set_standing(person, standing);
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
        let queue = self
            .first_pool_queues(run)
            .and_then(|queues| queues.get(&Shape::of(run)));
        let (mut shared, mut by_user) = (None, None);
        match queue.zip(self.position(run.id)) {
            Some((queue, position)) if queue.users.is_some() => {
                // Most callers stop after `run`, so the order behind it is computed on demand.
                let behind = std::iter::once(queue).flat_map(move |queue| {
                    let mut cursor = QueueCursor::new(std::iter::once(queue));
                    cursor.seek(position, run.person());
                    Box::new(cursor.into_order().skip(1))
                });
                by_user = Some(std::iter::once(position).chain(behind));
            }
            Some((queue, position)) => shared = Some(queue.range(position..).copied()),
            None => {}
        }

        let positions = shared
            .into_iter()
            .flatten()
            .chain(by_user.into_iter().flatten());
        positions.map(QueuePosition::run)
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
            .map(|queue| queue.len())
            .sum()
    }

    /// Returns the tenant's next run among those whose first choice is `pool`.
    pub fn first_of(&self, pool: &PoolName, tenant: &TenantName) -> Option<RunId> {
        first_position(self.queues(pool, tenant)?).map(QueuePosition::run)
    }

    /// Returns all runs queued for a pool, in unspecified order.
    pub(super) fn of_pool(&self, pool: &PoolName) -> Vec<RunId> {
        self.choices
            .values()
            .filter_map(|pools| pools.get(pool))
            .flat_map(BTreeMap::values)
            .flat_map(BTreeMap::values)
            .flat_map(|queue| queue.iter())
            .map(|position| position.run())
            .collect()
    }

    /// Returns the tenant's runs whose first choice is `pool`, in scheduling order.
    pub fn of_tenant(&self, pool: &PoolName, tenant: &TenantName) -> Vec<RunId> {
        let queues = self.queues(pool, tenant).into_iter();
        queues
            .flat_map(|queues| in_order(queues.values()))
            .map(QueuePosition::run)
            .collect()
    }

    /// Counts the tenant's runs ahead of this one in its first-choice pool. `None` if it is not queued.
    pub fn ahead(&self, run: &Run) -> Option<u64> {
        self.ahead_among(run, |_| true)
    }

    /// Like [`Self::ahead`], but only in the queues for which `counts` holds. They must include the run's own.
    pub(crate) fn ahead_among(
        &self,
        run: &Run,
        counts: impl Fn(&ShapeQueue) -> bool,
    ) -> Option<u64> {
        let position = self.position(run.id)?;
        let queues = self.first_pool_queues(run)?.values();
        Some(count_ahead(queues.filter(|queue| counts(queue)), position))
    }

    /// Counts the tenant's runs that would be ahead of a new run in its first-choice pool.
    pub(super) fn ahead_of_new(
        &self,
        (pool, tenant): (&PoolName, &TenantName),
        (spec, position): (&WorkloadSpec, QueuePosition),
        person: &UserName,
        standings: &[Option<UserStanding>],
        counts: impl Fn(&ShapeQueue) -> bool,
    ) -> u64 {
        let mut own = ShapeQueue::default();
        own.insert(
            position,
            spec.gpu_milli(),
            person,
            standings.first().copied().flatten(),
        );

        let others = self
            .queues(pool, tenant)
            .into_iter()
            .flat_map(BTreeMap::values);
        count_ahead(others.filter(|queue| counts(queue)).chain([&own]), position)
    }
}

/// Returns the position of a tenant's next run.
pub fn first_position(queues: &ShapeQueues) -> Option<QueuePosition> {
    let earliest = || {
        queues
            .values()
            .filter_map(|queue| queue.first().copied())
            .min()
    };
    QueueCursor::new(queues.values())
        .peek(&PlannedStarts::default())
        .or_else(earliest)
}

/// Returns a tenant's runs in scheduling order. Those of people who are at their limit come last.
fn in_order<'a>(
    queues: impl Iterator<Item = &'a ShapeQueue> + Clone,
) -> impl Iterator<Item = QueuePosition> {
    let at_limit: BTreeSet<QueuePosition> = queues.clone().flat_map(ShapeQueue::at_limit).collect();
    QueueCursor::new(queues).into_order().chain(at_limit)
}

fn count_ahead<'a>(
    queues: impl Iterator<Item = &'a ShapeQueue> + Clone,
    position: QueuePosition,
) -> u64 {
    if queues.clone().all(|queue| queue.users.is_none()) {
        return queues
            .map(|queue| queue.range(..position).count() as u64)
            .sum();
    }
    in_order(queues)
        .take_while(|other| *other != position)
        .count() as u64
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
        queue.remove(position, run.person());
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
