//! Runs that are submitted before any node has joined: they wait for the first, and say so where none that joins could
//! hold them.

use coordinator_admission::RefusalKind;
use coordinator_core::runs::RunPhase;
use coordinator_fixtures::*;
use coordinator_scheduler::explain::{Tier, Waiting, explain};
use platform_spec::{FIRST_NODE_LEVEL, RunId, WorkloadSpec};

fn early(spec: WorkloadSpec) -> WorkloadSpec {
    WorkloadSpec {
        precedes_nodes: true,
        ..spec
    }
}

fn why(world: &World, run: RunId) -> Waiting {
    explain(&world.state, world.run(run))
}

#[test]
fn the_first_node_starts_what_waits_for_it_and_says_whether_that_gets_a_gpu() {
    for (devices, given) in [("2xA100-80G", 1), ("", 0)] {
        let mut world = World::new();
        let run = world.submit(early(spec()));
        let array = world.submit_array("0-2%1", early(spec()));
        let follower = world.submit(WorkloadSpec {
            after: vec![format!("{run}:ok").parse().unwrap()],
            ..early(spec())
        });
        assert!(world.plan_and_place().is_empty());
        let waiting = why(&world, run);
        assert_eq!(waiting.tier, Tier::WaitingForNodes);
        assert_eq!(waiting.summary, "no node has joined yet");
        let hint = waiting.hint.unwrap();
        assert!(hint.contains("platform agent"), "{hint}");

        // A node of another pool settles nothing.
        world.join(describe("other-1", "other", "T4-16G"));
        assert_eq!(world.run(run).spec.gpus, None);
        world.join(describe("node-1", "default", devices));
        assert_eq!(world.plan_and_place(), [run, array.first_run()]);
        assert_eq!(world.run(follower).phase, RunPhase::Held);
        let mut runs = world.state.runs().values();
        assert!(runs.all(|run| run.spec.gpus == Some(given)));
    }
}

#[test]
fn a_run_that_no_node_could_hold_says_so_until_one_that_can_joins() {
    type Change = fn(&mut WorkloadSpec);
    let table: [(Change, &str, &str); 4] = [
        (|s| s.gpus = Some(4), "largest node", "up to --gpus 2"),
        (|s| s.nodes = 2, "2 nodes are asked for", "up to --nodes 1"),
        (
            |s| s.gpu_model = Some("H100".to_owned()),
            "GPU model \"H100\"",
            "allowed: A100-80G",
        ),
        (
            |s| s.image = Some("python:3.12".to_owned()),
            "docker runtime",
            "leave out --image",
        ),
    ];
    for (change, message, advice) in table {
        let mut asked = early(spec());
        change(&mut asked);
        let mut world = World::new();
        let run = world.submit(asked);
        world.join(describe("node-1", "default", "2xA100-80G"));
        assert!(world.plan_and_place().is_empty());
        let waiting = why(&world, run);
        assert_eq!(waiting.tier, Tier::WaitingForNodes);
        assert!(waiting.summary.contains(message), "{}", waiting.summary);
        let hint = waiting.hint.unwrap();
        assert!(hint.contains(advice), "{hint}");

        let mut able = describe("node-2", "default", "4xH100-80G");
        able.runtimes.insert("docker".to_owned());
        world.join(able);
        assert_eq!(world.plan_and_place(), [run]);
    }
}

#[test]
fn what_was_refused_before_any_node_had_joined_still_is() {
    let mut world = World::new();
    // Entries of older coordinators do not say that a run may wait.
    let old = world.refuse(submit(spec()));
    assert_eq!(old.message, "pool default has no nodes");
    assert_eq!(submit(spec()).feature_level(), 1);
    assert_eq!(submit(early(spec())).feature_level(), FIRST_NODE_LEVEL);
    let mistyped = world.refuse(submit(WorkloadSpec {
        pool: Some(pool_name("defualt")),
        ..early(spec())
    }));
    assert_eq!(mistyped.kind, RefusalKind::NotFound);
    let contradictory = world.refuse(submit(WorkloadSpec {
        gpu_memory_mib: Some(1024),
        ..early(gpus(0))
    }));
    assert_eq!(contradictory.kind, RefusalKind::Invalid);
    // A node joined while the request was on its way.
    world.join(describe("node-1", "default", "2xA100-80G"));
    world.refuse(submit(early(gpus(3))));
    let run = world.submit(early(gpus(2)));
    assert!(!world.run(run).spec.precedes_nodes);
}
