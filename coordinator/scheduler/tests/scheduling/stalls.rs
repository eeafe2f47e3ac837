//! Tests detection of stalled runs, and accounting of the time that an attempt wasted.

use coordinator_core::commands::{self, Command, DeviceUse, IdleInterval};
use coordinator_core::costs::Waste;
use coordinator_core::runs::{EndKind, RunOutcome, StopReason};
use coordinator_fixtures::*;
use coordinator_scheduler::monitors::stalls::{Activity, check};
use platform_spec::{CHECKPOINTS_LEVEL, RankPhase, RunId};

const SECOND_US: u64 = 1_000_000;

fn world() -> World {
    let mut world = World::with_nodes(&[("node-1", "1xA100-80G"), ("node-2", "1xA100-80G")]);
    world.accept(Command::AdoptRules(commands::AdoptRules {
        level: CHECKPOINTS_LEVEL,
    }));
    world
}

/// Runs the stall check on one `(quiet seconds, longest pause in seconds, active polls)` per node.
fn observe(world: &mut World, run: RunId, nodes: &[(u64, u64, u32)]) {
    let note = check(world.run(run), |key| {
        let (quiet_s, pause_s, active_polls) = *nodes.get(key.member as usize)?;
        Some(Activity {
            quiet_us: quiet_s * SECOND_US,
            longest_pause_us: pause_s * SECOND_US,
            active_polls,
        })
    });
    if let Some(note) = note {
        world.accept(Command::NoteStall(note));
    }
}

#[test]
fn run_counts_as_stalled_when_no_node_has_logged_for_unusually_long() {
    let mut world = world();
    let run = world.submit(gang(2));
    world.plan_and_place();
    for (case, nodes, is_stalled) in [
        ("it never logged", &[(9000, 0, 0), (9000, 0, 0)][..], false),
        ("only rank 0 logs", &[(1, 2, 500), (9000, 1, 20)], false),
        (
            "its epochs are long",
            &[(9000, 3600, 30), (9000, 1, 4)],
            false,
        ),
        ("a node does not report", &[(9000, 2, 500)], false),
        ("it hangs", &[(130, 2, 500), (9000, 1, 4)], true),
        ("an agent restarted", &[(1, 0, 0), (9000, 1, 4)], true),
        ("it recovered", &[(0, 200, 501), (9000, 1, 4)], false),
    ] {
        observe(&mut world, run, nodes);
        assert_eq!(
            world.run(run).stall_notice().is_some(),
            is_stalled,
            "{case}"
        );
        assert_eq!(world.run(run).stop_reason(), None, "{case}");
    }
}

#[test]
fn stall_timeout_restarts_run_then_fails_it() {
    let mut world = world();
    let mut spec = gpus(1);
    spec.launch.stall_timeout_ms = Some(60_000);
    let run = world.submit(spec);
    for _ in 0..3 {
        assert_eq!(world.plan_and_place(), [run]);
        observe(&mut world, run, &[(59, 0, 0)]);
        assert_eq!(world.run(run).stop_reason(), None);
        observe(&mut world, run, &[(60, 0, 0)]);
        assert_eq!(world.run(run).stop_reason(), Some(&StopReason::Stalled));
        world.end(run, 0, EndKind::Stopped);
    }
    assert_eq!(world.outcome(run), Some(RunOutcome::Failed));
}

#[test]
fn each_wasted_second_counts_once() {
    let mut world = world();
    let run = world.submit(gpus(1));
    world.plan_and_place();
    let placed_us = world.attempt(run).placed_us;
    let at = |second: u64| placed_us + second * SECOND_US;
    world.now_us = at(100);
    world.report(run, 0, RankPhase::Running);
    let stretch = IdleInterval {
        since_us: at(400),
        until_us: at(500),
    };
    for (second, idle) in [(500, Some(stretch)), (600, None)] {
        world.now_us = at(second);
        let uses = vec![DeviceUse {
            run,
            attempt: 1,
            idle,
        }];
        world.accept(Command::NoteUse(commands::NoteUse { uses }));
    }
    world.now_us = at(1000);
    observe(&mut world, run, &[(200, 1, 100)]);
    world.end(run, 0, EndKind::Exited { code: 1 });
    let waste = world.run(run).waste(world.attempt(run), Some(at(300)));
    // Round down to hundreds of seconds, because the fixture's clock advances a little with each command.
    let hundreds = |at_us: u64| (at_us.clamp(at(0), at(1000)) - placed_us) / (100 * SECOND_US);
    let waste: Vec<_> = waste
        .into_iter()
        .map(|(kind, start_us, end_us)| (kind, hundreds(start_us), hundreds(end_us)))
        .collect();
    assert_eq!(
        waste,
        [
            (Waste::Starting, 0, 1),
            (Waste::Lost, 3, 4),
            (Waste::Idle, 4, 6),
            (Waste::Lost, 6, 8),
            (Waste::Stalled, 8, 10)
        ]
    );
}
