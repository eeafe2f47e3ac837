//! Tests what happens to runs that are submitted before any node has joined.

use coordinator_admission::RejectionKind;
use coordinator_core::runs::RunPhase;
use coordinator_fixtures::*;
use coordinator_scheduler::explain::{WaitKind, WaitReason, explain};
use platform_spec::{FIRST_NODE_LEVEL, RunId, WorkloadSpec};

fn early(spec: WorkloadSpec) -> WorkloadSpec {
    WorkloadSpec {
        precedes_nodes: true,
        ..spec
    }
}

fn explanation(world: &World, run: RunId) -> WaitReason {
    explain(&world.state, world.run(run))
}

#[test]
fn first_node_determines_default_gpu_count_and_starts_queued_runs() {
    for (devices, expected) in [("2xA100-80G", 1), ("", 0)] {
        let mut world = World::new();
        let run = world.submit(early(spec()));
        let array = world.submit_array("0-2%1", early(spec()));
        let follower = world.submit(WorkloadSpec {
            after: vec![format!("{run}:ok").parse().unwrap()],
            ..early(spec())
        });
        assert!(world.plan_and_place().is_empty());
        let waiting = explanation(&world, run);
        assert_eq!(waiting.tier, WaitKind::WaitingForNodes);
        assert_eq!(waiting.summary, "no node has joined yet");
        let hint = waiting.hint.unwrap();
        assert!(hint.contains("platform agent"), "{hint}");

        // The run's default GPU count stays undecided when a node joins a different pool.
        world.join(describe("other-1", "other", "T4-16G"));
        assert_eq!(world.run(run).spec.gpus, None);
        world.join(describe("node-1", "default", devices));
        assert_eq!(world.plan_and_place(), [run, array.first_run()]);
        assert_eq!(world.run(follower).phase, RunPhase::Held);
        let mut runs = world.state.runs().values();
        assert!(runs.all(|run| run.spec.gpus == Some(expected)));
    }
}

#[test]
fn run_that_fits_no_node_reports_why_it_waits_until_suitable_node_joins() {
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
        let mut request = early(spec());
        change(&mut request);
        let mut world = World::new();
        let run = world.submit(request);
        world.join(describe("node-1", "default", "2xA100-80G"));
        assert!(world.plan_and_place().is_empty());
        let waiting = explanation(&world, run);
        assert_eq!(waiting.tier, WaitKind::WaitingForNodes);
        assert!(waiting.summary.contains(message), "{}", waiting.summary);
        let hint = waiting.hint.unwrap();
        assert!(hint.contains(advice), "{hint}");

        let mut suitable = describe("node-2", "default", "4xH100-80G");
        suitable.runtimes.insert("docker".to_owned());
        world.join(suitable);
        assert_eq!(world.plan_and_place(), [run]);
    }
}

#[test]
fn invalid_runs_are_rejected_even_before_any_node_has_joined() {
    let mut world = World::new();
    // Entries from older coordinators do not set `precedes_nodes`.
    let old = world.reject(submit(spec()));
    assert_eq!(old.message, "pool default has no nodes");
    assert_eq!(submit(spec()).feature_level(), 1);
    assert_eq!(submit(early(spec())).feature_level(), FIRST_NODE_LEVEL);
    let mistyped = world.reject(submit(WorkloadSpec {
        pool: Some(pool_name("defualt")),
        ..early(spec())
    }));
    assert_eq!(mistyped.kind, RejectionKind::NotFound);
    let contradictory = world.reject(submit(WorkloadSpec {
        gpu_memory_mib: Some(1024),
        ..early(gpus(0))
    }));
    assert_eq!(contradictory.kind, RejectionKind::Invalid);
    // A node joined while the request was in flight.
    world.join(describe("node-1", "default", "2xA100-80G"));
    world.reject(submit(early(gpus(3))));
    let run = world.submit(early(gpus(2)));
    assert!(!world.run(run).spec.precedes_nodes);
}
