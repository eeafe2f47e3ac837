//! The place of each waiting run among its tenant's, by the order that its pool has.
//!
//! A place depends on the run, on its pool's settings and on whether the run has waited for as long as
//! those let it wait. So runs are filed again when the settings change, all of that pool once, and when
//! one of them is due: nothing is sorted when a plan is made.

use super::age_bound::{AgeBound, WaitTime};
use super::index::QueueEntry;
use super::levels::{LevelSchedule, OVERDUE, level_of};
use super::types::QueuePosition;
use crate::runs::Run;
use crate::state::State;
use platform_spec::{
    Pool, PoolName, PoolOrder, RunId, TIME_SHARING_LEVEL, TenantName, UserName, WorkloadSpec,
};
use std::cmp::Ordering;

impl State {
    /// Files a run that waits where it stands now in each of its pools.
    pub(crate) fn update_queue_position(&mut self, id: RunId) {
        let (pools, rules, time_us) = (&self.pools, self.rules, self.time_us);
        if let Some(run) = self.runs.get(&id) {
            self.derived.queues.insert(run, |pool| {
                queue_entry(run, pools.get(pool), rules, time_us)
            });
        }
    }

    /// Files again every run that may start in a pool whose order has changed.
    pub(crate) fn reorder_pool(&mut self, pool: &PoolName) {
        for id in self.derived.queues.of_pool(pool) {
            self.update_queue_position(id);
        }
    }

    /// Files again those that have waited as long as their pool lets them wait behind others.
    pub(crate) fn promote_overdue_runs(&mut self) {
        while let Some(id) = self.derived.queues.due_by(self.time_us) {
            self.update_queue_position(id);
        }
    }

    /// The age bound of a pool that takes those first that have had the least; `None` for another order. Time is shared in
    /// such a pool: a run gives way to one of an earlier level, and goes on when its turn comes again.
    pub fn time_sharing_bound(&self, pool: &PoolName) -> Option<AgeBound> {
        let pool = self.pools.get(pool)?;
        (pool.order == PoolOrder::LeastAttained).then(|| age_bound(pool, self.rules))
    }

    /// Whether levels also decide between tenants that borrow in a pool, and runs move there.
    pub fn shares_time_across_tenants(&self, pool: &PoolName) -> bool {
        self.rules >= TIME_SHARING_LEVEL && self.time_sharing_bound(pool).is_some()
    }

    /// The total wait at which a waiting run goes first in a pool, in milliseconds.
    pub fn overdue_after_ms(&self, run: &Run, pool: &Pool) -> u64 {
        age_bound(pool, self.rules).due_after_us(WaitTime::of(run, self.time_us)) / 1000
    }

    /// How the level of a waiting run compares with that of a live one, where their pool shares time.
    pub(crate) fn compare_levels(
        &self,
        waiting: &Run,
        live: &Run,
        now_us: u64,
    ) -> Option<Ordering> {
        let age_bound = self.time_sharing_bound(waiting.spec.pool.as_ref()?)?;
        let level = self.derived.queues.position(waiting.id)?.level();
        Some(level.cmp(&LevelSchedule::of(live)?.level(now_us, age_bound)))
    }

    /// Runs of its tenant that would wait ahead of a resolved spec, were it submitted now.
    pub fn runs_ahead_if_submitted(
        &self,
        spec: &WorkloadSpec,
        tenant: &TenantName,
        user: &UserName,
    ) -> u64 {
        let name = spec.pool.clone().unwrap_or_else(PoolName::default_pool);
        let order = self
            .pools
            .get(&name)
            .map_or(PoolOrder::Fifo, |pool| pool.order);
        let position = queue_position(
            order,
            spec,
            false,
            0,
            self.history.predict_ms(user, spec),
            self.time_us,
            RunId(self.next_run),
        );
        self.derived.queues.ahead_of(&name, tenant, position)
    }
}

fn age_bound(pool: &Pool, rules: u32) -> AgeBound {
    if pool.order == PoolOrder::LeastAttained && rules >= TIME_SHARING_LEVEL {
        AgeBound::time_sliced(pool.age_bound_ms)
    } else {
        AgeBound::once(pool.age_bound_ms)
    }
}

/// When a waiting run is overdue, if it has no devices until then.
fn due_us(run: &Run, age_bound: AgeBound, now_us: u64) -> u64 {
    run.submitted_us
        .saturating_add(run.held_us())
        .saturating_add(age_bound.due_after_us(WaitTime::of(run, now_us)))
}

fn queue_entry(run: &Run, pool: Option<&Pool>, rules: u32, now_us: u64) -> QueueEntry {
    let order = pool.map_or(PoolOrder::Fifo, |pool| pool.order);
    // In the order of submission nobody is ever passed by.
    let due_us = pool
        .filter(|_| order != PoolOrder::Fifo)
        .map(|pool| due_us(run, age_bound(pool, rules), now_us));
    let is_overdue = due_us.is_some_and(|due_us| due_us <= now_us);
    let attained = match order {
        PoolOrder::LeastAttained => run.attained_gpu_milli_us(),
        PoolOrder::Fifo | PoolOrder::ShortestPredicted => 0,
    };
    QueueEntry {
        position: queue_position(
            order,
            &run.spec,
            is_overdue,
            attained,
            run.predicted_ms,
            run.submitted_us,
            run.id,
        ),
        due_us: due_us.filter(|_| !is_overdue),
    }
}

fn queue_position(
    order: PoolOrder,
    spec: &WorkloadSpec,
    is_overdue: bool,
    attained_gpu_milli_us: u128,
    predicted_ms: Option<u64>,
    submitted_us: u64,
    run: RunId,
) -> QueuePosition {
    let (level, rank) = match order {
        // Whoever came first has waited longest.
        _ if is_overdue => (OVERDUE, 0),
        PoolOrder::Fifo => (1, 0),
        PoolOrder::ShortestPredicted => (1, predicted_ms.unwrap_or(u64::MAX)),
        PoolOrder::LeastAttained => (level_of(attained_gpu_milli_us), 0),
    };
    // Of places 0 goes first, of priorities the highest.
    QueuePosition::new(
        i32::MAX.abs_diff(spec.priority),
        level,
        rank,
        submitted_us,
        run,
    )
}
