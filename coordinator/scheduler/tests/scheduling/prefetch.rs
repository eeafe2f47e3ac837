//! Runs wait outside the queue while nodes fetch their data sets, and placement prefers nodes that have them.

use coordinator_core::commands::{self, Command};
use coordinator_core::prefetch::{DataCache, add_runtime_variants};
use coordinator_core::runs::{EndKind, MAX_LOSSES, RunOutcome};
use coordinator_fixtures::stored::{decode_state, encode_state};
use coordinator_fixtures::*;
use coordinator_scheduler::explain::{WaitKind, explain};
use coordinator_scheduler::prefetch::{self, Problem, ProblemKind};
use platform_spec::datasets::{DataInput, DataVersion};
use platform_spec::{RunId, WorkloadSpec};

const SIZE_BYTES: u64 = 1 << 30;

fn join(world: &mut World, name: &str) {
    let mut node = describe(name, "default", "2xA100-80G");
    add_runtime_variants(&mut node, platform_spec::DATASETS_LEVEL);
    world.join(node);
}

fn cluster(nodes: &[&str]) -> World {
    let mut world = World::new();
    nodes.iter().for_each(|name| join(&mut world, name));
    world
}

/// Adds a data set whose hash repeats `digit`.
fn reading(digit: &str, mut spec: WorkloadSpec) -> WorkloadSpec {
    let version = Some(DataVersion {
        sha256: digit.repeat(64),
        files: 1,
        size_bytes: SIZE_BYTES,
    });
    spec.launch.data.insert(
        format!("set-{digit}"),
        DataInput {
            source: "s3://bucket/set/".to_owned(),
            version,
        },
    );
    spec
}

fn report(world: &mut World, node: &str, cache: DataCache) {
    world.accept(Command::NoteDataCache(commands::NoteDataCache {
        node: node_name(node),
        cache,
    }));
}

fn finish_fetch(world: &mut World, node: &str) {
    let mut cache = DataCache::with_limit(SIZE_BYTES);
    cache.insert(tenant_name("default"), &"a".repeat(64));
    report(world, node, cache);
}

fn problem(node: &str, kind: ProblemKind) -> [Problem; 1] {
    [Problem {
        node: node_name(node),
        tenant: "default".to_owned(),
        sha256: "a".repeat(64),
        kind,
        message: "the cause".to_owned(),
    }]
}

/// Applies one pass of the prefetch planner, and returns the nodes that fetch afterwards.
fn advance(world: &mut World, problems: &[Problem]) -> Vec<String> {
    let steps = prefetch::plan(&world.state, problems, world.state.time_us());
    world.accept(Command::AdvancePrefetches(commands::AdvancePrefetches {
        steps,
    }));
    prefetch::wanted(&world.state, std::iter::empty())
        .keys()
        .map(ToString::to_string)
        .collect()
}

fn occupy(world: &mut World, node: &str, devices: &[u32]) -> RunId {
    let run = world.submit(gpus(devices.len() as u32));
    world.place_on(run, &[(node, devices)]);
    run
}

fn start(world: &mut World, run: RunId) -> Vec<String> {
    assert_eq!(world.plan_and_place(), [run]);
    world
        .attempt(run)
        .members
        .iter()
        .map(|rank| rank.node.to_string())
        .collect()
}

#[test]
fn run_holds_no_gpu_during_the_fetch_and_keeps_its_age() {
    let mut world = cluster(&["n1"]);
    let run = world.submit(reading("a", gpus(2)));
    assert_eq!(advance(&mut world, &[]), ["n1"]);
    assert_eq!(world.plan_and_place(), []);
    assert!(
        world
            .try_place(placement(run, 1, &[("n1", &[0, 1])]))
            .is_err()
    );
    assert_eq!(
        explain(&world.state, world.run(run)).tier,
        WaitKind::WaitingForData
    );

    world.state = decode_state(&encode_state(&world.state));
    assert_eq!(
        prefetch::plan(&world.state, &[], 0),
        [],
        "a new leader continues the same fetch"
    );

    world.submit(gpus(2));
    finish_fetch(&mut world, "n1");
    assert!(advance(&mut world, &[]).is_empty());
    assert_eq!(start(&mut world, run), ["n1"]);
}

#[test]
fn cached_data_beats_tight_packing_only_for_its_tenant() {
    let mut world = cluster(&["n1", "n2"]);
    occupy(&mut world, "n1", &[0]);
    finish_fetch(&mut world, "n2");
    world.tenant("vision");
    world.submit_for("vision", reading("a", gpus(1)));
    assert_eq!(advance(&mut world, &[]), ["n1"]);
    let run = world.submit(reading("a", gpus(1)));
    assert_eq!(start(&mut world, run), ["n2"]);
}

#[test]
fn array_starts_on_each_node_once_it_has_the_data() {
    let mut world = cluster(&["n1", "n2", "n3"]);
    world.submit_array("0-9", reading("a", gpus(1)));
    assert_eq!(advance(&mut world, &[]), ["n1", "n2", "n3"]);
    for node in ["n3", "n1", "n2"] {
        finish_fetch(&mut world, node);
        advance(&mut world, &[]);
        let placed = world.plan_and_place();
        let nodes: Vec<_> = placed
            .iter()
            .map(|run| world.attempt(*run).members[0].node.as_str())
            .collect();
        assert_eq!(nodes, [node, node]);
    }
    assert!(world.state.awaiting_data().is_empty());
}

#[test]
fn quota_limits_the_nodes_that_fetch() {
    let mut world = cluster(&["n1", "n2", "n3"]);
    world.quota("default", 2, Some(2), None);
    world.submit_array("0-9", reading("a", gpus(1)));
    assert_eq!(advance(&mut world, &[]), ["n1"]);
}

#[test]
fn distributed_run_waits_for_all_its_nodes() {
    let mut world = cluster(&["n1", "n2", "n3"]);
    finish_fetch(&mut world, "n3");
    let run = world.submit(reading(
        "a",
        WorkloadSpec {
            nodes: 2,
            ..gpus(2)
        },
    ));
    assert_eq!(advance(&mut world, &[]), ["n1", "n3"]);
    assert_eq!(world.plan_and_place(), []);
    finish_fetch(&mut world, "n1");
    advance(&mut world, &[]);
    assert_eq!(start(&mut world, run), ["n1", "n3"]);
}

#[test]
fn full_pool_fetches_where_a_run_ends_first() {
    let mut world = cluster(&["n1", "n2"]);
    occupy(&mut world, "n1", &[0, 1]);
    let short = world.submit(WorkloadSpec {
        time_limit_ms: Some(60_000),
        ..gpus(2)
    });
    start(&mut world, short);
    let run = world.submit(reading("a", gpus(1)));
    assert_eq!(advance(&mut world, &[]), ["n2"]);
    finish_fetch(&mut world, "n2");
    advance(&mut world, &[]);
    assert!(world.state.queues().contains(world.run(run)));
}

#[test]
fn run_stops_following_free_gpus_after_three_nodes() {
    let mut world = cluster(&["n1", "n2", "n3", "n4"]);
    let run = world.submit(reading("a", gpus(2)));
    for node in ["n1", "n2", "n3"] {
        assert_eq!(advance(&mut world, &[]), [node]);
        occupy(&mut world, node, &[0, 1]);
        assert_eq!(advance(&mut world, &[]), [node], "a fetch is not abandoned");
        finish_fetch(&mut world, node);
    }
    advance(&mut world, &[]);
    assert_eq!(start(&mut world, run), ["n4"]);
}

#[test]
fn fetch_leaves_a_cordoned_node_and_ends_with_the_run() {
    let mut world = cluster(&["n1", "n2"]);
    let run = world.submit(reading("a", gpus(1)));
    assert_eq!(advance(&mut world, &[]), ["n1"]);
    world.accept(Command::Cordon(commands::Cordon {
        node: node_name("n1"),
        reason: "repair".to_owned(),
    }));
    assert_eq!(advance(&mut world, &[]), ["n2"]);
    world.cancel(run);
    assert!(advance(&mut world, &[]).is_empty());
}

#[test]
fn source_error_fails_a_whole_array_without_cost() {
    let mut world = cluster(&["n1"]);
    let run = world.submit_array("0-4", reading("a", gpus(1))).first_run();
    advance(&mut world, &[]);
    advance(&mut world, &problem("n1", ProblemKind::Source));
    assert!(world.state.live().is_empty() && world.ledger().is_empty());
    assert_eq!(world.outcome(run), Some(RunOutcome::Failed));
    assert_eq!(
        world.run(run).last_end().unwrap().message,
        "n1 could not fetch data set set-a: the cause"
    );
}

#[test]
fn node_fault_fails_the_run_only_when_no_node_is_left() {
    let mut world = cluster(&["n1", "n2"]);
    let run = world.submit(reading("a", gpus(1)));
    advance(&mut world, &[]);
    assert_eq!(
        advance(&mut world, &problem("n1", ProblemKind::Node)),
        ["n2"]
    );
    assert_eq!(
        advance(&mut world, &problem("n2", ProblemKind::NoSpace)),
        ["n2"]
    );
    advance(&mut world, &problem("n2", ProblemKind::Node));
    assert_eq!(world.outcome(run), Some(RunOutcome::Failed));
}

#[test]
fn declined_run_is_requeued_until_its_limit_of_losses() {
    let mut world = cluster(&["n1"]);
    let run = world.submit(reading("a", gpus(1)));
    world.state.skip_prefetch(run);
    for _ in 0..=MAX_LOSSES {
        assert_eq!(start(&mut world, run), ["n1"]);
        world.end(run, 0, EndKind::Stopped);
        advance(&mut world, &[]);
        advance(&mut world, &problem("n1", ProblemKind::Node));
    }
    assert_eq!(world.outcome(run), Some(RunOutcome::Failed));
    assert_eq!(world.run(run).failures, 0);
}

#[test]
fn idle_node_fetches_once_its_cache_has_room_again() {
    let mut world = cluster(&["n1", "n2"]);
    occupy(&mut world, "n2", &[0, 1]);
    let run = world.submit(reading("a", gpus(1)));
    let no_space = problem("n1", ProblemKind::NoSpace);
    assert_eq!(advance(&mut world, &[]), ["n1"]);
    assert_eq!(advance(&mut world, &no_space), ["n2"]);
    finish_fetch(&mut world, "n2");
    assert_eq!(advance(&mut world, &[]), ["n1"]);
    assert_eq!(
        prefetch::plan(&world.state, &no_space, world.state.time_us()),
        []
    );
    finish_fetch(&mut world, "n1");
    advance(&mut world, &[]);
    assert_eq!(start(&mut world, run), ["n1"]);
}

#[test]
fn small_caches_are_avoided() {
    let mut world = cluster(&["n1", "n2"]);
    report(&mut world, "n1", DataCache::with_limit(SIZE_BYTES - 1));
    report(&mut world, "n2", DataCache::with_limit(SIZE_BYTES));
    let holder = occupy(&mut world, "n2", &[0, 1]);
    let run = world.submit(reading("a", gpus(1)));
    let too_large = world.submit(reading("b", reading("a", gpus(1))));
    assert_eq!(advance(&mut world, &[]), ["n2"]);
    assert_eq!(world.outcome(too_large), Some(RunOutcome::Failed));
    finish_fetch(&mut world, "n2");
    advance(&mut world, &[]);
    assert_eq!(world.plan_and_place(), []);
    world.end(holder, 0, EndKind::Exited { code: 0 });
    advance(&mut world, &[]);
    assert_eq!(start(&mut world, run), ["n2"]);
}

#[test]
fn list_of_a_node_fits_its_cache() {
    let mut world = cluster(&["n1"]);
    report(&mut world, "n1", DataCache::with_limit(3 * SIZE_BYTES));
    let first = world.submit(reading("a", reading("b", gpus(1))));
    world.submit(reading("c", reading("d", gpus(1))));
    advance(&mut world, &[]);
    let lists = prefetch::wanted(&world.state, std::iter::empty());
    let runs: Vec<_> = lists.values().flatten().map(|one| one.run.id).collect();
    assert_eq!(runs, [first, first]);
}

#[test]
fn old_agent_gets_no_run_with_data() {
    let mut world = World::with_nodes(&[("n1", "2xA100-80G")]);
    let run = world.submit(reading("a", gpus(1)));
    assert!(advance(&mut world, &[]).is_empty());
    assert!(
        explain(&world.state, world.run(run))
            .summary
            .contains("too old")
    );
    world.state.skip_prefetch(run);
    assert!(world.try_place(placement(run, 1, &[("n1", &[0])])).is_err());
    let plain = world.submit(gpus(1));
    start(&mut world, plain);
    join(&mut world, "n1");
    assert_eq!(start(&mut world, run), ["n1"]);
}
