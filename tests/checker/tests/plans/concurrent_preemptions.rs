//! Scheduling while several runs (preemptors) wait at once for the runs that they preempted (victims) to stop.

use coordinator_core::commands::{Command, QuotaChange};
use coordinator_core::runs::EndKind;
use coordinator_fixtures::*;
use coordinator_scheduler::{Plan, plan};
use platform_checker::{Violation, check_plan};
use platform_spec::{RunId, WorkloadSpec};

const MINUTE_US: u64 = 60_000_000;

fn priority(priority: i32, spec: WorkloadSpec) -> WorkloadSpec {
    WorkloadSpec { priority, ..spec }
}

fn checked_plan(world: &World) -> Plan {
    let plan = plan(&world.state, world.now_us);
    assert_eq!(check_plan(&world.state, &plan, world.now_us), []);
    plan
}

#[test]
fn two_runs_can_wait_for_preemptions_on_the_same_node() {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G"), ("node-2", "2xA100-80G")]);
    world.quota("nlp", 2, None, None);
    let pair = WorkloadSpec {
        nodes: 2,
        ..share(750)
    };
    let borrowers = [0, 1].map(|_| world.submit_for("guests", pair.clone()));
    for (borrower, device) in borrowers.into_iter().zip([0, 1]) {
        world.place_on(borrower, &[("node-1", &[device]), ("node-2", &[device])]);
    }
    world.now_us += MINUTE_US;
    let owners = [0, 1].map(|_| world.submit_for("nlp", gpus(1)));
    assert_eq!(world.plan_and_preempt(), borrowers);
    let small = [0, 1].map(|_| world.submit_for("others", share(250)));
    let valid = checked_plan(&world);
    let placed: Vec<RunId> = valid.placements.iter().map(|placed| placed.run).collect();
    assert_eq!(placed, small);
    // The first preemptor needs device 0 of one of the two nodes.
    let invalid = Plan {
        placements: vec![
            placement(small[0], 1, &[("node-1", &[0])]),
            placement(small[1], 1, &[("node-2", &[0])]),
        ],
        ..Plan::default()
    };
    let taken = Violation::TakesNominatedCapacity {
        preemptor: owners[0],
    };
    assert_eq!(check_plan(&world.state, &invalid, world.now_us), [taken]);
}

#[test]
fn quota_freed_by_preemption_stays_reserved_for_second_run_after_first_starts() {
    let mut world = World::with_nodes(&[("node-1", "8xA100-80G"), ("node-2", "8xA100-80G")]);
    world.quota("nlp", 0, Some(6), None);
    world.submit_for("nlp", gpus(2));
    let low = [1, 2].map(|count| world.submit_for("nlp", priority(-1, gpus(count))));
    world.plan_and_place();
    world.now_us += MINUTE_US;
    let preemptors = [0, 1].map(|_| world.submit_for("nlp", gpus(2)));
    assert_eq!(world.plan_and_preempt(), low);
    world.end(low[1], 0, EndKind::Exited { code: 0 });
    // This run fits within the tenant's GPU limit now, but would use quota that the second preemptor needs.
    world.submit_for("nlp", priority(-1, gpus(1)));
    let valid = checked_plan(&world);
    let placed: Vec<RunId> = valid.placements.iter().map(|placed| placed.run).collect();
    assert_eq!(placed, preemptors[..1]);
}

#[test]
fn preemption_is_necessary_if_an_earlier_preempting_run_may_use_the_same_gpu_model() {
    let mut world = World::with_nodes(&[
        ("node-1", "2xA100-80G"),
        ("node-2", "2xA100-80G"),
        ("node-3", "8xA100-80G"),
        ("node-4", "T4-16G"),
    ]);
    world.tenant("nlp");
    world.accept(Command::SetQuota(QuotaChange {
        model: Some("A100-80G".to_owned()),
        ..quota("nlp", 0, Some(4), None)
    }));
    let low = [0, 1].map(|_| world.submit_for("nlp", priority(-1, gpus(2))));
    world.plan_and_place();
    world.now_us += MINUTE_US;
    // Both preemptors accept any GPU model.
    let preemptors = [0, 1].map(|_| world.submit_for("nlp", gpus(2)));
    let mut plan = checked_plan(&world);
    let victims: Vec<RunId> = plan.preemptions.iter().map(|stopped| stopped.run).collect();
    assert_eq!(victims, low);
    for preemption in &mut plan.preemptions {
        preemption.claimant = preemptors[0];
    }
    let found = check_plan(&world.state, &plan, world.now_us);
    let is_needless = |found: &Violation| matches!(found, Violation::UnnecessaryVictim { .. });
    assert!(found.iter().any(is_needless), "{found:#?}");
}
