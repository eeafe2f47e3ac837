//! Unusual inputs are either rejected clearly or have a bounded effect.
//!
//! Tenant cycles, quotas above the pool size, limits below quotas, absurd sizes and oversized gangs are rejected when
//! they are set or submitted. The `state` tests cover those.

use coordinator_core::commands::{self, Command, Entry};
use coordinator_core::runs::{EndKind, RunOutcome};
use coordinator_core::state::{Event, State};
use coordinator_fixtures::*;
use coordinator_scheduler::{Plan, Planner, explain, plan};
use platform_checker::check_plan;
use platform_spec::{RankPhase, RunId, WorkloadSpec};

const MINUTE_US: u64 = 60_000_000;
const BACKLOG_SIZE: u64 = 200_000;

fn checked_plan(world: &World) -> Plan {
    let plan = plan(&world.state, world.now_us);
    assert_eq!(check_plan(&world.state, &plan, world.now_us), []);
    plan
}

#[test]
fn runs_queued_for_a_pool_that_lost_its_nodes_do_not_block_others() {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G")]);
    world.join(describe("gold-1", "gold", "2xH100-80G"));
    let golden = |count| WorkloadSpec {
        pool: Some(pool_name("gold")),
        ..gpus(count)
    };
    let running = world.submit(golden(2));
    world.plan_and_place();
    let queued = world.submit(golden(1));
    // The pool's only node moves to another pool.
    world.end(running, 0, EndKind::Exited { code: 0 });
    world.join(describe("gold-1", "default", "2xH100-80G"));
    assert!(checked_plan(&world).is_empty());
    let rejected = world.reject(submit(golden(1)));
    assert!(
        rejected.message.contains("has no nodes"),
        "{}",
        rejected.message
    );
    let small = world.submit(gpus(2));
    assert_eq!(world.plan_and_place(), [small]);
    world.cancel(queued);
    assert_eq!(world.outcome(queued), Some(RunOutcome::Cancelled));
    // Scheduling resumes when the pool has a node again.
    let again = world.submit(gpus(1));
    world.join(describe("gold-2", "gold", "H100-80G"));
    let golden = world.submit(golden(1));
    let mut placed = world.plan_and_place();
    placed.sort();
    assert_eq!(placed, [again, golden]);
}

#[test]
fn run_queued_for_renamed_gpu_model_reports_mismatch() {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G")]);
    let of_model = |model: &str| WorkloadSpec {
        gpu_model: Some(model.to_owned()),
        ..gpus(1)
    };
    let running = world.submit(gpus(2));
    world.plan_and_place();
    let queued = world.submit(of_model("A100-80G"));
    // A driver upgrade changes the model name of the same devices, as has happened in practice.
    world.join(describe("node-1", "default", "2xA100SXM-80G"));
    world.end(running, 0, EndKind::Exited { code: 0 });
    assert!(
        checked_plan(&world).is_empty(),
        "the run requested the old model name"
    );
    let explained = explain::explain(&world.state, world.run(queued));
    assert_eq!(explained.reasons, ["1 of 1 nodes: model mismatch"]);
    let rejected = world.reject(submit(of_model("A100-80G")));
    assert_eq!(rejected.allowed.as_deref(), Some("A100SXM-80G"));
    let renamed = world.submit(of_model("a100sxm"));
    assert_eq!(world.plan_and_place(), [renamed]);
}

#[test]
fn multi_node_run_that_no_longer_fits_cluster_does_not_block_queue() {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G"), ("node-2", "2xA100-80G")]);
    let running = world.submit(gpus(2));
    world.plan_and_place();
    let pair = world.submit(WorkloadSpec {
        nodes: 2,
        ..gpus(2)
    });
    // The second node comes back with half of its devices.
    world.join(describe("node-2", "default", "A100-80G"));
    world.end(running, 0, EndKind::Exited { code: 0 });
    let small = world.submit(gpus(2));
    assert_eq!(world.plan_and_place(), [small]);
    world.now_us += 1_000 * MINUTE_US;
    // A multi-node run that can never fit gets no reservation, however long it waits.
    world.end(small, 0, EndKind::Exited { code: 0 });
    let next = world.submit(gpus(2));
    assert_eq!(world.plan_and_place(), [next]);
    assert!(world.state.queues().contains(world.run(pair)));
    let rejected = world.reject(submit(gang(3)));
    assert_eq!(rejected.allowed.as_deref(), Some("up to --nodes 2"));
}

#[test]
fn lowering_quota_preempts_nothing_until_owner_reclaims() {
    let mut world = World::with_nodes(&[("node-1", "4xA100-80G")]);
    world.quota("nlp", 4, None, None);
    let running: Vec<RunId> = (0..4).map(|_| world.submit_for("nlp", gpus(1))).collect();
    world.plan_and_place();
    world.now_us += MINUTE_US;
    world.quota("nlp", 1, Some(2), None);
    assert!(checked_plan(&world).is_empty());
    world.submit_for("nlp", gpus(1));
    assert!(
        checked_plan(&world).is_empty(),
        "no run should be placed above the new limit"
    );
    world.quota("vision", 2, None, None);
    world.submit_for("vision", gpus(2));
    let plan = checked_plan(&world);
    assert_eq!(plan.preemptions.len(), 2);
    assert!(
        plan.preemptions
            .iter()
            .all(|stopped| running.contains(&stopped.run))
    );
}

#[test]
fn requesting_the_maximum_integer_of_a_resource_does_not_overflow() {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G")]);
    for spec in [
        gpus(u32::MAX),
        WorkloadSpec {
            nodes: u32::MAX,
            ..gpus(u32::MAX)
        },
        WorkloadSpec {
            cpu_milli: Some(u64::MAX),
            ..gpus(1)
        },
        WorkloadSpec {
            memory_mib: Some(u64::MAX),
            ..gpus(1)
        },
        WorkloadSpec {
            gpu_memory_mib: Some(u64::MAX),
            ..gpus(1)
        },
    ] {
        let rejected = world.reject(submit(spec));
        assert!(rejected.allowed.is_some(), "{rejected:?}");
    }
    let longest = world.submit(WorkloadSpec {
        time_limit_ms: Some(u64::MAX),
        ..gpus(1)
    });
    assert_eq!(world.plan_and_place(), [longest]);
    world.now_us = u64::MAX / 2;
    world.submit(gpus(2));
    assert!(checked_plan(&world).is_empty());
}

#[test]
fn plan_is_stable_when_clock_stalls_or_steps_back() {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G")]);
    world.quota("nlp", 2, None, None);
    let guest = world.submit_for("guests", gpus(2));
    assert_eq!(world.plan_and_place(), [guest]);
    world.submit_for("nlp", gpus(1));
    // While the clock stands still, the borrower cannot reach its minimum run time. The plan reports when to retry.
    let first = checked_plan(&world);
    assert!(first.replan_at_us > Some(world.now_us));
    for _ in 0..100 {
        assert_eq!(checked_plan(&world), first);
        world.apply(Command::Place(commands::Place {
            placements: first.placements.clone(),
        }));
    }
    // Simulate a new leader whose clock is behind the previous leader's.
    world.now_us -= 500_000;
    assert!(checked_plan(&world).is_empty());
    assert_eq!(checked_plan(&world).replan_at_us, first.replan_at_us);
}

/// Applies a command without the invariant checks, which scan the entire state.
fn apply(state: &mut State, command: Command) -> Vec<Event> {
    let entry = Entry {
        stamp_us: 1_000_000,
        actor: "user:ana".to_owned(),
        idempotency_key: None,
        command,
    };
    let index = state.index() + 1;
    state.apply(index, &entry)
}

#[test]
fn huge_queue_of_one_tenant_does_not_delay_other_tenants() {
    let mut world = World::with_nodes(&[("node-1", "8xA100-80G"), ("node-2", "8xA100-80G")]);
    world.tenant("modest");
    let running = world.submit(gpus(8));
    world.submit(gpus(8));
    world.plan_and_place();
    let mut state = world.state.clone();
    let shapes = [gpus(1), gpus(2), gpus(4), share(500), gang(2)];
    for (number, spec) in (0..BACKLOG_SIZE).zip(shapes.iter().cycle()) {
        apply(&mut state, submit(spec.clone()));
        // Drain the outbox, as the exporter would.
        if number % 1_000 == 0 {
            let through = state.outbox_sequence();
            apply(
                &mut state,
                Command::AcknowledgeOutbox(commands::AcknowledgeOutbox { through }),
            );
        }
    }
    let waiting = state.queues().waiting(&pool_name("default"));
    assert_eq!(waiting as u64, BACKLOG_SIZE);
    let modest = WorkloadSpec {
        tenant: Some(tenant_name("modest")),
        ..gpus(8)
    };
    let events = apply(&mut state, submit(modest));
    let [Event::RunQueued { run: modest, .. }] = events[..] else {
        panic!("{events:?}");
    };
    let mut planner = Planner::default();
    assert!(planner.plan(&state, 1_000_000).is_empty());
    // The next free node goes to the tenant with no usage, regardless of the other tenant's queue length.
    let (node, mut report) = world.build_report(running, 0, RankPhase::Ended);
    report.end = Some(end(EndKind::Exited { code: 0 }));
    let ranks = vec![report];
    apply(
        &mut state,
        Command::Report(commands::Report {
            node,
            members: ranks,
        }),
    );
    let placements = planner.plan(&state, 1_000_000).placements;
    let placed: Vec<RunId> = placements.iter().map(|placed| placed.run).collect();
    assert_eq!(placed, [modest]);
}
