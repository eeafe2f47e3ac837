//! One user flooding the queue must not delay other tenants or make planning more expensive. `tests/checker` repeats
//! this with a million runs.

use coordinator_core::commands::{self, Command, Entry};
use coordinator_core::runs::EndKind;
use coordinator_core::state::{Event, State};
use coordinator_fixtures::*;
use coordinator_scheduler::Planner;
use platform_spec::{RankPhase, WorkloadSpec};

const RUNS: u64 = 50_000;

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
fn plan_searches_once_per_distinct_request_regardless_of_queue_length() {
    let mut world = World::with_nodes(&[("node-1", "8xA100-80G"), ("node-2", "8xA100-80G")]);
    world.tenant("modest");
    let held = world.submit(gpus(8));
    world.submit(gpus(8));
    world.plan_and_place();
    let mut state = world.state.clone();
    let shapes = [gpus(1), gpus(2), gpus(4), share(500), gang(2)];
    for number in 0..RUNS {
        let spec = shapes[(number % shapes.len() as u64) as usize].clone();
        apply(&mut state, submit(spec));
        // Acknowledge the records waiting for export, as the exporter would, so that they do not pile up.
        if number % 1_000 == 0 {
            let through = state.outbox_sequence();
            apply(
                &mut state,
                Command::AcknowledgeOutbox(commands::AcknowledgeOutbox { through }),
            );
        }
    }
    assert_eq!(state.queues().waiting(&pool_name("default")) as u64, RUNS);
    let modest = WorkloadSpec {
        tenant: Some(tenant_name("modest")),
        ..gpus(8)
    };
    let events = apply(&mut state, submit(modest));
    let [Event::RunQueued { run: modest, .. }] = events[..] else {
        panic!("{events:?}");
    };
    // The cluster is full, so each distinct resource request (shape) is tried once.
    let mut planner = Planner::default();
    let (plan, searches) = planner.plan_counted(&state, 1_000_000);
    assert!(plan.is_empty());
    assert!(searches <= shapes.len() + 1, "{searches} searches");
    // The freed node goes to the tenant with no usage: queue length does not affect fair share.
    let (node, mut report) = world.build_report(held, 0, RankPhase::Ended);
    report.end = Some(end(EndKind::Exited { code: 0 }));
    apply(
        &mut state,
        Command::Report(commands::Report {
            node,
            members: vec![report],
        }),
    );
    let (plan, searches) = planner.plan_counted(&state, 1_000_000);
    let placed: Vec<_> = plan.placements.iter().map(|placed| placed.run).collect();
    assert_eq!(placed, [modest]);
    assert!(searches <= shapes.len() + 1, "{searches} searches");
}
