//! Judges plans of the scheduler from first principles, sharing no code with it.
//!
//! [`judge`] reads what the state says of nodes, runs, tenants and policy, does its own sums, and
//! compares the plan with what was promised: every placement fits and stands, gangs are whole and lie
//! together, no tenant's run passes one that stands before it, what is kept is free by then, nobody
//! is stopped without a right, too early or in vain, and no device idles while a run waits that may
//! have it. Its code is as plain as it can be, and quadratic where that is plainer.
//!
//! Architecture invariant: of `coordinator_core` it uses the stored types, the reads of `State`
//! that nothing is derived in, and the plan itself. It asks no function that the planner or admission
//! decides by; `tests/architecture` holds that. What it leaves to other tests: in which order tenants take
//! their turns, which of several possible victims is the cheapest, and what is foretold of a run or spent of
//! a budget, for which it takes the state's word.

mod allocations;
mod completeness;
mod eligibility;
mod fit;
mod matching;
mod ordering;
mod placements;
mod preemptions;
mod preemptors;
mod quota_tree;
mod reservations;
mod time_sharing;
mod topology;
mod violation;

pub use violation::Violation;

use allocations::Allocations;
use coordinator_core::runs::Run;
use coordinator_core::state::State;
use coordinator_scheduler::Plan;
use preemptors::PendingPreemptions;

/// Everything that is wrong with a plan made for this state at this time; empty: it is right.
pub fn check_plan(state: &State, plan: &Plan, now_us: u64) -> Vec<Violation> {
    let before = Allocations::from_state(state);
    let pending = PendingPreemptions::from_state(state, &before, &|_| false);
    let mut violations = Vec::new();
    let placed = placements::check(state, &before, plan, &pending, &mut violations);
    // What is stopping for a claimant that starts in this very plan is there for the next.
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
    completeness::check(state, plan, &placed, &pending, &mut violations);
    violations
}
