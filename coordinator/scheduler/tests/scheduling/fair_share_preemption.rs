//! Fair-share and time-slice preemption. Quota reclaim takes precedence over both.

use coordinator_core::commands::{self, Command, ParentChange};
use coordinator_core::runs::{EndKind, StopReason};
use coordinator_fixtures::*;
use platform_spec::{PoolOrder, RunId, WorkloadSpec};

const MINUTE_US: u64 = 60_000_000;
/// Long enough for a time-sharing pool to demote a one-GPU run for the GPU time that it has used.
const HOUR_US: u64 = 3_600_000_000;

/// Builds a pool of eight GPUs, all held by tenant `guests`. Tenant `nlp` has a quota of two.
fn lent_to_guests() -> (World, Vec<RunId>) {
    let mut world = World::with_nodes(&[("node-1", "8xA100-80G")]);
    world.quota("nlp", 2, None, None);
    world.tenant("vision");
    let guests = (0..8)
        .map(|_| world.submit_for("guests", gpus(1)))
        .collect();
    world.plan_and_place();
    world.now_us += MINUTE_US;
    (world, guests)
}

fn preempt_until_stable(world: &mut World) -> usize {
    let mut preempted = 0;
    loop {
        let stopped = world.plan_and_preempt();
        for run in &stopped {
            world.end(*run, 0, EndKind::Stopped);
        }
        world.plan_and_place();
        if stopped.is_empty() {
            return preempted;
        }
        preempted += stopped.len();
        world.now_us += MINUTE_US;
    }
}

fn used_gpus(world: &World, tenant: &str) -> u64 {
    let pool = pool_name("default");
    world.state.used_milli(&tenant_name(tenant), &pool) / 1000
}

#[test]
fn preemption_equalizes_borrowing_and_then_stops() {
    let (mut world, _) = lent_to_guests();
    for _ in 0..8 {
        world.submit_for("vision", gpus(1));
    }
    assert_eq!(
        preempt_until_stable(&mut world),
        4,
        "expected half of the borrowed GPUs"
    );
    assert_eq!(
        (used_gpus(&world, "guests"), used_gpus(&world, "vision")),
        (4, 4)
    );
    assert_eq!(
        preempt_until_stable(&mut world),
        0,
        "guests already have their fair share"
    );
}

#[test]
fn hours_of_unsaved_work_yield_to_a_quota_at_once_and_to_fair_share_at_the_age_bound() {
    let (mut world, _) = lent_to_guests();
    world.now_us += 2 * HOUR_US;
    let borrower = world.submit_for("vision", gpus(1));
    let overdue_us = world.run(borrower).submitted_us + 24 * HOUR_US;
    let plan = coordinator_scheduler::plan(&world.state, world.now_us);
    assert!(plan.is_empty(), "{plan:?}");
    assert_eq!(plan.replan_at_us, Some(overdue_us));

    world.submit_for("nlp", gpus(1));
    assert_eq!(preempt_until_stable(&mut world), 1);
    assert_eq!(used_gpus(&world, "nlp"), 1);

    world.now_us = overdue_us;
    assert_eq!(preempt_until_stable(&mut world), 1);
    assert_eq!(used_gpus(&world, "vision"), 1);
}

#[test]
fn tenant_with_higher_recent_usage_does_not_preempt_for_fair_share() {
    let (mut world, guests) = lent_to_guests();
    world.now_us += 72 * HOUR_US;
    for run in guests {
        world.end(run, 0, EndKind::Exited { code: 0 });
        world.submit_for("vision", gpus(1));
    }
    world.plan_and_place();
    world.submit_for("guests", gpus(1));

    world.now_us += MINUTE_US;
    assert_eq!(world.plan_and_preempt(), []);

    world.now_us += 24 * HOUR_US;
    assert_eq!(world.plan_and_preempt().len(), 1);
}

#[test]
fn run_that_started_after_a_long_wait_is_not_the_first_victim() {
    let (mut world, guests) = lent_to_guests();
    let waited = world.submit_for("guests", gpus(1));
    world.now_us += 10 * HOUR_US;
    let urgent = world.submit_for(
        "guests",
        WorkloadSpec {
            priority: 1,
            ..gpus(1)
        },
    );
    for (ended, next) in [(guests[0], urgent), (guests[1], waited)] {
        world.end(ended, 0, EndKind::Exited { code: 0 });
        assert_eq!(world.plan_and_place(), [next]);
        world.now_us += MINUTE_US;
    }

    world.submit_for("nlp", gpus(1));
    assert_eq!(world.plan_and_preempt(), [urgent]);
}

#[test]
fn borrowed_gpus_are_shared_by_weight() {
    let (mut world, _) = lent_to_guests();
    world.accept(Command::SetTenant(commands::SetTenant {
        tenant: tenant_name("vision"),
        weight: Some(3),
        parent: ParentChange::Keep,
    }));
    for _ in 0..8 {
        world.submit_for("vision", gpus(1));
    }
    preempt_until_stable(&mut world);
    assert_eq!(
        (used_gpus(&world, "guests"), used_gpus(&world, "vision")),
        (2, 6)
    );
}

#[test]
fn quota_reclaim_precedes_fair_share_preemption() {
    let (mut world, guests) = lent_to_guests();
    let underserved = world.submit_for("vision", gpus(1));
    let owner = world.submit_for("nlp", gpus(2));
    let stopped = world.plan_and_preempt();
    assert_eq!(stopped.len(), 2);
    for run in &stopped {
        let reason = world.attempt(*run).stopping.clone();
        assert_eq!(reason, Some(StopReason::Reclaimed { claimant: owner }));
    }
    let next = world.plan_and_preempt();
    let [next] = next.as_slice() else {
        panic!("expected one more victim for vision, got {next:?} of {guests:?}");
    };
    let reason = world.attempt(*next).stopping.clone();
    assert_eq!(
        reason,
        Some(StopReason::FairShare {
            claimant: underserved
        })
    );
}

#[test]
fn no_cross_tenant_preemption_without_quotas() {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G")]);
    for _ in 0..2 {
        world.submit_for("guests", gpus(1));
    }
    world.plan_and_place();
    world.now_us += MINUTE_US;
    world.submit_for("vision", gpus(1));
    assert_eq!(world.plan_and_preempt(), []);
}

#[test]
fn runs_take_turns_in_time_sharing_pool() {
    let mut world = World::with_nodes(&[("node-1", "A100-80G")]);
    world.order(PoolOrder::LeastAttained, None);
    let long = world.submit(gpus(1));
    world.plan_and_place();
    let placed_us = world.now_us;
    world.now_us += MINUTE_US;
    let short = world.submit(gpus(1));
    let plan = coordinator_scheduler::plan(&world.state, world.now_us);
    assert!(plan.is_empty(), "both are in the first level: {plan:?}");
    let at_us = plan
        .replan_at_us
        .expect("should replan when the run leaves its level");
    assert_eq!(at_us, placed_us + 3_200 * 1_000_000);
    world.now_us = at_us;
    assert_eq!(world.plan_and_preempt(), [long]);
    let reason = world.attempt(long).stopping.clone();
    assert_eq!(reason, Some(StopReason::TimeSlice { claimant: short }));
    world.end(long, 0, EndKind::Stopped);
    assert_eq!(world.plan_and_place(), [short]);
    // `long` has used more GPU time, so it waits until `short` has also been demoted for its GPU usage.
    world.now_us += HOUR_US / 2;
    assert_eq!(world.plan_and_preempt(), []);
    world.end(short, 0, EndKind::Exited { code: 0 });
    assert_eq!(world.plan_and_place(), [long]);
}

#[test]
fn runs_take_turns_only_at_equal_priority_in_pool_ordered_by_least_gpu_time() {
    for (order, priority) in [
        (PoolOrder::Fifo, 0),
        (PoolOrder::ShortestPredicted, 0),
        (PoolOrder::LeastAttained, 1),
    ] {
        let mut world = World::with_nodes(&[("node-1", "A100-80G")]);
        world.order(order, None);
        world.submit(WorkloadSpec {
            priority,
            ..gpus(1)
        });
        world.plan_and_place();
        world.now_us += 10 * HOUR_US;
        world.submit(gpus(1));
        assert_eq!(world.plan_and_preempt(), [], "{order:?} {priority}");
    }
}

#[test]
fn run_that_waited_past_age_limit_is_not_preempted_to_take_turns() {
    let mut world = World::with_nodes(&[("node-1", "A100-80G")]);
    world.order(PoolOrder::LeastAttained, Some(HOUR_US / 1000));
    let first = world.submit(gpus(1));
    world.plan_and_place();
    let aged = world.submit(gpus(1));
    world.now_us += 2 * HOUR_US;
    world.end(first, 0, EndKind::Exited { code: 0 });
    assert_eq!(world.plan_and_place(), [aged]);
    world.now_us += 10 * HOUR_US;
    world.submit(gpus(1));
    assert_eq!(world.plan_and_preempt(), []);
}
