//! Limits fair-share preemption, in pools that do not time-slice, to the cases in which it is worth its cost.
//!
//! The state machine allows a preemption whenever it evens out what two tenants borrow now. The planner adds two rules:
//!
//! 1. The preemptor's tenant must still come first by its fair-share score, which includes recent usage. Otherwise the
//!    queue gives the next free GPU to the victim's tenant, preemption takes it away again, and so on.
//! 2. A victim with much unsaved work must lose no more GPU time than the preemptor has lost by waiting.
//!
//! The pool's age bound lifts the second rule, and for the oldest waiting run also the first.

use crate::allocation::borrowing_score;
use coordinator_admission::quotas::{Tenant, tenant_and_ancestors};
use coordinator_core::queues::WaitTime;
use coordinator_core::runs::Run;
use coordinator_core::state::State;
use platform_spec::{PoolName, TenantName};

/// Unsaved run time that fair share may discard, however briefly the preemptor has waited.
const MAX_UNPROTECTED_US: u64 = 3_600_000_000;

/// What one waiting run may preempt for the sake of fair share.
#[derive(Clone, Copy)]
pub struct Restraint<'a> {
    state: &'a State,
    pool: &'a PoolName,
    run: &'a Run,
    now_us: u64,
    waited_us: u64,
    age_bound_us: u64,
}

impl<'a> Restraint<'a> {
    /// Returns `None` if neither rule applies. `is_oldest` says that no blocked run of the pool was submitted earlier.
    pub fn of(
        state: &'a State,
        pool: &'a PoolName,
        run: &'a Run,
        is_oldest: bool,
        now_us: u64,
    ) -> Option<Self> {
        if state.time_sharing_bound(pool).is_some() || run.spec.precedence().is_some() {
            return None;
        }

        let restraint = Self {
            state,
            pool,
            run,
            now_us,
            waited_us: WaitTime::of(run, now_us).total_us,
            age_bound_us: state.pools().get(pool)?.age_bound_ms.saturating_mul(1000),
        };
        (!is_oldest || restraint.overdue_at_us().is_some()).then_some(restraint)
    }

    /// Returns when the run will have waited for the age bound, or `None` if it already has.
    pub fn overdue_at_us(&self) -> Option<u64> {
        let left_us = self.age_bound_us.saturating_sub(self.waited_us);
        (left_us > 0).then(|| self.now_us.saturating_add(left_us))
    }

    /// Returns how many milli-GPUs `borrower` can lose before it would come first in the queue. Like the queue, this
    /// compares the two branches just below their common ancestor.
    pub fn spare_milli(
        &self,
        borrower: &TenantName,
        used_milli: impl Fn(&TenantName) -> u64,
    ) -> u64 {
        let branches = self
            .branch(&self.run.tenant, borrower)
            .zip(self.branch(borrower, &self.run.tenant));
        let Some((own, other)) = branches else {
            return 0;
        };

        let score = |tenant: &Tenant, added_milli: u64| {
            borrowing_score(
                used_milli(&tenant.name).saturating_add(added_milli),
                self.state.recent_milli(&tenant.name, self.pool),
                tenant
                    .quota(self.pool.into())
                    .map_or(0, |quota| quota.quota_milli),
            )
        };
        let equal_score = score(own, self.run.spec.gpu_milli())
            .saturating_mul(other.weight.into())
            .div_ceil(own.weight.max(1).into());
        score(other, 0).saturating_sub(equal_score)
    }

    /// Returns the highest of `tenant` and its ancestors that does not contain `other`.
    fn branch(&self, tenant: &TenantName, other: &TenantName) -> Option<&'a Tenant> {
        let tenants = self.state.tenants();
        tenant_and_ancestors(tenants, tenant)
            .take_while(|own| {
                tenant_and_ancestors(tenants, other).all(|above| above.name != own.name)
            })
            .last()
    }

    /// Returns whether the run has waited long enough to justify the work that `victim` would lose.
    pub fn justifies_loss_of(&self, victim: &Run) -> bool {
        let unprotected = u128::from(victim.spec.gpu_milli()) * u128::from(MAX_UNPROTECTED_US);
        let waited = u128::from(self.run.spec.gpu_milli()) * u128::from(self.waited_us);
        self.overdue_at_us().is_none()
            || victim.unsaved_work(self.now_us) <= unprotected.max(waited)
    }
}
