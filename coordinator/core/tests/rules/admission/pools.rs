//! Pool selection and fallback pools.

use coordinator_admission::{Rejection, RejectionKind};
use coordinator_core::runs::{Attempt, EndKind};
use coordinator_fixtures::*;
use platform_spec::WorkloadSpec;

fn world() -> World {
    let mut world = World::new();
    world.join(describe("big", "a100", "4xA100-80G"));
    world.join(describe("small", "t4", "2xT4-16G"));
    world.join(describe("plain", "cpu", ""));
    world
}

fn in_pools(pools: &[&str], spec: WorkloadSpec) -> WorkloadSpec {
    WorkloadSpec {
        pool: Some(pool_name(pools[0])),
        fallback_pools: pools[1..].iter().map(|pool| pool_name(pool)).collect(),
        ..spec
    }
}

/// Admits a spec and returns its eligible pools and the warnings.
fn admit(world: &World, spec: WorkloadSpec) -> Result<(Vec<String>, Vec<String>), Rejection> {
    let admitted = world.state.admit(&tenant_name("default"), None, spec)?;
    let pools = admitted.spec.pools().map(ToString::to_string).collect();
    Ok((pools, admitted.warnings))
}

#[test]
fn rejects_unknown_duplicate_or_too_many_pools() {
    let world = world();
    let rejection = admit(&world, in_pools(&["a100", "t5"], gpus(1))).expect_err("unknown pool");
    assert_eq!(rejection.kind, RejectionKind::NotFound);
    assert_eq!(rejection.message, "pool \"t5\" does not exist");
    assert_eq!(rejection.allowed.as_deref(), Some("a100, cpu, default, t4"));
    let rejection = admit(&world, in_pools(&["t4", "a100", "t4"], gpus(1))).expect_err("duplicate");
    assert_eq!(rejection.message, "pool t4 is listed twice");
    let many: Vec<&str> = ["a100", "t4", "cpu"].into_iter().cycle().take(9).collect();
    let rejection = admit(&world, in_pools(&many, gpus(1))).expect_err("too many pools");
    assert_eq!(rejection.message, "too many pools: 9");
}

#[test]
fn requested_pool_that_can_never_fit_run_is_skipped_with_warning() {
    let world = world();
    let (pools, warnings) =
        admit(&world, in_pools(&["t4", "a100", "cpu"], gpus(4))).expect("one pool fits");
    assert_eq!(pools, ["a100"]);
    assert_eq!(
        warnings,
        [
            "pool t4 is skipped because the run could never start there: 4 GPUs on one node are asked for, and the largest node of pool t4 has 2 that match",
            "pool cpu is skipped because the run could never start there: pool cpu has no GPUs",
        ]
    );
    let rejection = admit(&world, in_pools(&["t4", "a100"], gpus(8))).expect_err("no pool fits");
    assert!(rejection.message.contains("pool t4"), "{rejection:?}");
}

#[test]
fn defaults_are_valid_in_every_fallback_pool() {
    let mut world = world();
    let run = world.submit(in_pools(&["t4", "a100", "cpu"], spec()));
    let resolved = &world.run(run).spec;
    assert_eq!(resolved.gpus, Some(1));
    assert_eq!(resolved.fallback_pools, [pool_name("a100")]);
    let run = world.submit(in_pools(&["cpu", "t4"], spec()));
    assert_eq!(world.run(run).spec.gpus, Some(0), "first pool's default");
    // The GPU memory cap is larger than the GPUs of one pool and smaller than those of the other.
    world.set_policy(|policy| policy.gpu_memory_caps_mib = [("bert".to_owned(), 20_000)].into());
    for pools in [["a100", "t4"], ["t4", "a100"]] {
        let run = world.submit(WorkloadSpec {
            model: Some("bert".to_owned()),
            ..in_pools(&pools, gpus(1))
        });
        assert_eq!(world.run(run).spec.pools().count(), 2, "{pools:?}");
        world.place_on(run, &[("big", &[0])]);
        let granted = &world.attempt(run).members[0].devices[0];
        assert_eq!(granted.memory_mib, 20_000);
        world.end(run, 0, EndKind::Exited { code: 0 });
    }
}

#[test]
fn placement_uses_exactly_one_requested_pool() {
    let mut world = world();
    world.join(describe("bigger", "a100", "4xA100-80G"));
    world.join(describe("smaller", "t4", "2xT4-16G"));
    let run = world.submit(in_pools(&["a100"], gpus(1)));
    let elsewhere = world.try_place(placement(run, 1, &[("small", &[0])]));
    assert_eq!(
        elsewhere,
        Err("node small is not ready or not in pool a100".to_owned())
    );
    let pair = world.submit(in_pools(&["t4", "a100"], gang(2)));
    let across = world.try_place(placement(pair, 1, &[("big", &[0]), ("small", &[0])]));
    assert_eq!(
        across,
        Err("node small is not ready or not in pool a100".to_owned())
    );
    world.place_on(pair, &[("big", &[0]), ("bigger", &[0])]);
    assert_eq!(world.run(pair).last_pool(), Some(&pool_name("a100")));
}

#[test]
fn attempt_stored_without_pool_uses_first_pool_that_run_requested() {
    let mut world = world();
    let run = world.submit(in_pools(&["a100"], gpus(1)));
    world.place_on(run, &[("big", &[0])]);
    let stored = rmp_serde::to_vec_named(world.attempt(run)).expect("encode attempt");
    let names_a_pool = stored.windows(4).any(|bytes| bytes == b"pool");
    assert!(!names_a_pool, "the legacy encoding has no pool field");
    let read: Attempt = rmp_serde::from_slice(&stored).expect("decode attempt");
    assert_eq!(world.run(run).pool_of(&read), Some(&pool_name("a100")));
}
