//! Verifies scheduler plans independently, sharing no code with the scheduler.
//!
//! [`check_plan`] recomputes usage from the nodes, runs, tenants and policy in the state. It checks that placements fit
//! and respect quotas, gangs are complete and co-located, each tenant's queue order holds, reservations can be met,
//! preemptions are permitted, necessary and not premature, and no device idles while an eligible run waits. The code
//! favours simplicity over speed and is quadratic in places.
//!
//! [`GuaranteeWatch`] checks what no single plan shows: that a run within its quota does start.
//!
//! Architecture invariant: from `coordinator_core` it uses only the stored types, plain accessors of `State` and the
//! plan. It calls no decision logic of the planner or of admission; `tests/architecture` enforces this. It does not
//! check the scheduling order between tenants or the choice of the cheapest victim, and it trusts the state's run
//! estimates and budget spending.

mod advance_reservations;
mod allocations;
mod completeness;
mod eligibility;
mod fit;
mod guarantee;
mod matching;
mod ordering;
mod placements;
mod preemptions;
mod preemptors;
mod quota_tree;
mod reservations;
mod time_sharing;
mod topology;
mod usage_limits;
mod violation;

pub use guarantee::GuaranteeWatch;
pub use violation::Violation;

use allocations::Allocations;
use coordinator_core::runs::Run;
use coordinator_core::state::State;
use coordinator_scheduler::Plan;
use preemptors::PendingPreemptions;

/// Returns all violations in a plan made for `state` at `now_us`. A valid plan has none.
pub fn check_plan(state: &State, plan: &Plan, now_us: u64) -> Vec<Violation> {
    let before = Allocations::from_state(state).for_starts_between(now_us, now_us);
    let pending = PendingPreemptions::from_state(state, &before, &|_| false);
    let mut violations = Vec::new();
    let placed = placements::check(state, &before, plan, &pending, &mut violations);
    // If this plan places a preemptor, the capacity of its stopping victims becomes available to other runs.
    let has_started = |run: &Run| {
        let pool = run.spec.pool.as_ref();
        pool.is_some_and(|pool| placed.is_in(run, pool))
    };
    let pending =
        PendingPreemptions::from_state(state, &placed.with_preemptors_only(state), &has_started);
    preemptions::check(
        state,
        &placed.allocations,
        plan,
        &pending,
        now_us,
        &mut violations,
    );
    reservations::check(state, plan, &placed.allocations, now_us, &mut violations);
    usage_limits::check(state, plan, &mut violations);
    completeness::check(state, plan, &placed, &pending, &mut violations);
    violations
}
