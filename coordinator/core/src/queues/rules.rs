//! Orders each tenant's queued runs according to the pool's settings.
//!
//! Positions are recomputed when the settings change or a run becomes overdue, so a scheduling pass never sorts.

use super::index::QueueEntry;
use super::types::QueuePosition;
use super::{AgeBound, WaitTime};
use super::{LevelSchedule, OVERDUE, level_of};
use crate::runs::Run;
use crate::state::State;
use platform_spec::{
    Pool, PoolName, PoolOrder, RunId, TIME_SHARING_LEVEL, TenantName, UserName, WorkloadSpec,
};
use std::cmp::Ordering;

impl State {
    /// Inserts or repositions a queued run in each of its pools.
    pub(crate) fn update_queue_position(&mut self, id: RunId) {
        let (pools, rules, time_us) = (&self.pools, self.rules, self.time_us);
        if let Some(run) = self.runs.get(&id) {
            let standings = self.user_standings(&run.spec, &run.tenant, run.person());
            self.derived.queues.insert(run, &standings, |pool| {
                queue_entry(run, pools.get(pool), rules, time_us)
            });
        }
    }

    /// Re-sorts a pool's queued runs after the pool's `order` setting changes.
    pub(crate) fn reorder_pool(&mut self, pool: &PoolName) {
        for id in self.derived.queues.of_pool(pool) {
            self.update_queue_position(id);
        }
    }

    /// Moves overdue runs, which have waited as long as their pool's age bound, forward in the queue.
    pub(crate) fn promote_overdue_runs(&mut self) {
        while let Some(id) = self.derived.queues.due_by(self.time_us) {
            self.update_queue_position(id);
        }
    }

    /// Returns the wait after which a run goes first, or `None` unless the pool is time-sharing. Such a pool sorts runs
    /// into tiers by GPU time used: a run is preempted in favor of a run in a lower tier, and resumes later.
    pub fn time_sharing_bound(&self, pool: &PoolName) -> Option<AgeBound> {
        let pool = self.pools.get(pool)?;
        (pool.order == PoolOrder::LeastAttained).then(|| age_bound(pool, self.rules))
    }

    /// Whether the pool also time-slices between borrowing tenants and migrates runs.
    pub fn shares_time_across_tenants(&self, pool: &PoolName) -> bool {
        self.rules >= TIME_SHARING_LEVEL && self.time_sharing_bound(pool).is_some()
    }

    /// Returns the total wait after which a run moves to the front of its queue in `pool`.
    pub fn overdue_after_ms(&self, run: &Run, pool: &Pool) -> u64 {
        age_bound(pool, self.rules).due_after_us(WaitTime::of(run, self.time_us)) / 1000
    }

    /// Compares the queue tiers (by GPU time used) of a queued and an active run. `None` unless the pool is
    /// time-sharing.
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

    /// Counts the tenant's queued runs that would be ahead of a run submitted now with this resolved spec.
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

        let person = spec
            .spender
            .as_ref()
            .map_or(user, |spender| &spender.person);
        let standings = self.user_standings(spec, tenant, person);
        self.derived.queues.ahead_of_new(
            (&name, tenant),
            (spec, position),
            person,
            &standings,
            |queue| !self.passes_queue(spec, tenant, queue),
        )
    }
}

fn age_bound(pool: &Pool, rules: u32) -> AgeBound {
    if pool.order == PoolOrder::LeastAttained && rules >= TIME_SHARING_LEVEL {
        AgeBound::time_sliced(pool.age_bound_ms)
    } else {
        AgeBound::once(pool.age_bound_ms)
    }
}

/// Returns when a run that stays queued will have waited long enough to move to the front of its queue.
fn due_us(run: &Run, age_bound: AgeBound, now_us: u64) -> u64 {
    run.submitted_us
        .saturating_add(run.held_us())
        .saturating_add(age_bound.due_after_us(WaitTime::of(run, now_us)))
}

fn queue_entry(run: &Run, pool: Option<&Pool>, rules: u32, now_us: u64) -> QueueEntry {
    let order = pool.map_or(PoolOrder::Fifo, |pool| pool.order);
    // Never mark a run as overdue in a FIFO queue, because that order cannot starve a run.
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
        // Overdue runs are ordered by submission time.
        _ if is_overdue => (OVERDUE, 0),
        PoolOrder::Fifo => (1, 0),
        PoolOrder::ShortestPredicted => (1, predicted_ms.unwrap_or(u64::MAX)),
        PoolOrder::LeastAttained => (level_of(attained_gpu_milli_us), 0),
    };
    // Invert the priority, because smaller positions go first.
    QueuePosition::new(
        i32::MAX.abs_diff(spec.effective_priority()),
        level,
        rank,
        submitted_us,
        run,
    )
}
