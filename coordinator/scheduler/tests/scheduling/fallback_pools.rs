//! Placement, quota and preemption for runs with fallback pools.

use coordinator_core::commands::{self, Command, QuotaChange};
use coordinator_core::runs::EndKind;
use coordinator_fixtures::*;
use coordinator_scheduler::explain::{WaitKind, explain, pool_with_room};
use platform_spec::{RunId, WorkloadSpec};

const MINUTE_US: u64 = 60_000_000;

/// Sets the pools of `spec`, in order of preference.
fn in_pools(pools: &[&str], spec: WorkloadSpec) -> WorkloadSpec {
    WorkloadSpec {
        pool: Some(pool_name(pools[0])),
        fallback_pools: pools[1..].iter().map(|pool| pool_name(pool)).collect(),
        ..spec
    }
}

/// Two A100s in one pool, two T4s in another.
fn world() -> World {
    let mut world = World::new();
    world.join(describe("big", "a100", "2xA100-80G"));
    world.join(describe("small", "t4", "2xT4-16G"));
    world
}

fn set_quota(world: &mut World, tenant: &str, pool: &str, gpus: u64, limit: Option<u64>) {
    world.tenant(tenant);
    world.accept(Command::SetQuota(QuotaChange {
        pool: pool_name(pool),
        ..quota(tenant, gpus, limit, None)
    }));
}

fn pool_of(world: &World, run: RunId) -> &str {
    world
        .run(run)
        .last_pool()
        .expect("run should have an attempt")
        .as_str()
}

#[test]
fn run_starts_in_first_pool_with_capacity() {
    let mut world = world();
    let runs: Vec<RunId> = (0..5)
        .map(|_| world.submit(in_pools(&["t4", "a100"], gpus(1))))
        .collect();
    assert_eq!(world.plan_and_place(), runs[..4]);
    let pools: Vec<&str> = runs[..4].iter().map(|run| pool_of(&world, *run)).collect();
    assert_eq!(pools, ["t4", "t4", "a100", "a100"]);
    assert_eq!(world.state.queues().ahead(world.run(runs[4])), Some(0));
    // Usage is counted, charged and released in the pool where the run was placed.
    let default = tenant_name("default");
    assert_eq!(world.state.used_milli(&default, &pool_name("a100")), 2_000);
    world.now_us += MINUTE_US;
    world.end(runs[2], 0, EndKind::Exited { code: 0 });
    assert_eq!(world.ledger()[0].pool, pool_name("a100"));
    assert_eq!(world.plan_and_place(), [runs[4]]);
    assert_eq!(pool_of(&world, runs[4]), "a100");
}

#[test]
fn pool_starts_runs_that_chose_it_first_before_runs_that_fall_back_to_it() {
    let mut world = world();
    let holder = world.submit(in_pools(&["a100"], gpus(2)));
    world.plan_and_place();
    let falls_back = world.submit(WorkloadSpec {
        priority: 100,
        ..in_pools(&["a100", "t4"], gpus(1))
    });
    let late = [
        world.submit(in_pools(&["t4"], gpus(1))),
        world.submit(in_pools(&["t4"], gpus(1))),
    ];
    assert_eq!(world.plan_and_place(), late);
    world.end(holder, 0, EndKind::Exited { code: 0 });
    assert_eq!(world.plan_and_place(), [falls_back]);
}

#[test]
fn quota_and_limits_apply_per_candidate_pool() {
    let mut world = world();
    set_quota(&mut world, "nlp", "a100", 0, Some(0));
    set_quota(&mut world, "nlp", "t4", 1, Some(1));
    let both = in_pools(&["a100", "t4"], gpus(1));
    let first = world.submit_for("nlp", both.clone());
    assert_eq!(
        world.run(first).spec.pool,
        Some(pool_name("t4")),
        "a pool with a zero limit should be dropped"
    );
    set_quota(&mut world, "nlp", "a100", 0, Some(1));
    let runs = [first, world.submit_for("nlp", both.clone())];
    let third = world.submit_for("nlp", both);
    assert_eq!(world.plan_and_place().len(), 2);
    assert_eq!(runs.map(|run| pool_of(&world, run)), ["t4", "a100"]);
    let waiting = explain(&world.state, world.run(third));
    assert_eq!(waiting.tier, WaitKind::OverLimit);
    assert_eq!(
        (waiting.summary.as_str(), waiting.reasons.as_slice()),
        (
            "tenant nlp is using 1 of its limit of 1 GPUs in pool a100, and this run requests 1",
            &[
                "tenant nlp is using 1 of its limit of 1 GPUs in pool t4, and this run requests 1"
                    .to_owned()
            ][..]
        )
    );
}

#[test]
fn no_preemption_when_fallback_pool_has_capacity() {
    let mut world = world();
    set_quota(&mut world, "nlp", "a100", 2, None);
    let borrower = world.submit_for("guests", in_pools(&["a100"], gpus(2)));
    world.plan_and_place();
    world.now_us += MINUTE_US;
    let owner = world.submit_for("nlp", in_pools(&["a100", "t4"], gpus(2)));
    assert_eq!(world.plan_and_preempt(), []);
    assert_eq!(world.plan_and_place(), [owner]);
    assert_eq!(pool_of(&world, owner), "t4");
    assert!(world.attempt(borrower).stopping.is_none());
}

#[test]
fn run_reclaims_only_in_its_first_pool_and_waits_for_preempted_runs_to_stop() {
    let mut world = world();
    for pool in ["a100", "t4"] {
        set_quota(&mut world, "nlp", pool, 2, None);
    }
    let [in_a100, in_t4] = ["a100", "t4"].map(|pool| {
        let run = world.submit_for("guests", in_pools(&[pool], gpus(2)));
        world.plan_and_place();
        run
    });
    world.now_us += MINUTE_US;
    let owner = world.submit_for("nlp", in_pools(&["t4", "a100"], gpus(2)));
    assert_eq!(world.plan_and_preempt(), [in_t4]);
    // The fallback pool frees up during the victim's grace period. Starting there would waste the preemption.
    world.end(in_a100, 0, EndKind::Exited { code: 0 });
    assert_eq!(world.plan_and_place(), []);
    let waiting = explain(&world.state, world.run(owner));
    assert_eq!(waiting.tier, WaitKind::WaitingForPreempted);
    assert_eq!(
        waiting.reasons,
        ["capacity is being freed in pool t4, so fallback pools are not used"]
    );
    world.end(in_t4, 0, EndKind::Stopped);
    assert_eq!(world.plan_and_place(), [owner]);
    assert_eq!(pool_of(&world, owner), "t4");
}

#[test]
fn run_preempted_in_fallback_pool_restarts_in_any_pool() {
    let mut world = world();
    set_quota(&mut world, "nlp", "t4", 2, None);
    let holder = world.submit_for("vision", in_pools(&["a100"], gpus(2)));
    world.plan_and_place();
    let migrating = world.submit_for("guests", in_pools(&["a100", "t4"], gpus(2)));
    world.plan_and_place();
    assert_eq!(pool_of(&world, migrating), "t4");
    world.now_us += MINUTE_US;
    let owner = world.submit_for("nlp", in_pools(&["t4"], gpus(2)));
    assert_eq!(world.plan_and_preempt(), [migrating]);
    world.end(migrating, 0, EndKind::Stopped);
    assert_eq!(world.plan_and_place(), [owner]);
    world.end(holder, 0, EndKind::Exited { code: 0 });
    assert_eq!(world.plan_and_place(), [migrating]);
    assert_eq!(pool_of(&world, migrating), "a100");
    let pools: Vec<Option<&str>> = world
        .run(migrating)
        .attempts
        .iter()
        .map(|attempt| Some(world.run(migrating).pool_of(attempt)?.as_str()))
        .collect();
    assert_eq!(pools, [Some("t4"), Some("a100")]);
}

#[test]
fn explanation_gives_a_reason_per_pool() {
    let mut world = world();
    world.submit(in_pools(&["a100"], gpus(2)));
    world.submit(in_pools(&["t4"], gpus(2)));
    world.plan_and_place();
    let run = world.submit(in_pools(&["a100", "t4"], gpus(1)));
    let explanation = |world: &World| {
        let waiting = explain(&world.state, world.run(run));
        (waiting.tier, waiting.summary, waiting.reasons.join("; "))
    };
    assert_eq!(
        explanation(&world),
        (
            WaitKind::WaitingForCapacity,
            "no node of pool a100 has room for 1 GPU now".to_owned(),
            "1 of 1 nodes: GPUs exhausted; pool t4: 1 of 1 nodes: GPUs exhausted".to_owned()
        )
    );
    let (spec, tenant) = (world.run(run).spec.clone(), tenant_name("default"));
    assert_eq!(pool_with_room(&world.state, &spec, &tenant), None);
    world.join(describe("spare", "t4", "T4-16G"));
    assert_eq!(
        explanation(&world),
        (
            WaitKind::NextPlan,
            "capacity is available in pool t4; the next plan will place the run there, after those ahead of it"
                .to_owned(),
            "no node of pool a100 has room for 1 GPU now; 1 of 1 nodes: GPUs exhausted".to_owned()
        )
    );
    assert_eq!(
        pool_with_room(&world.state, &spec, &tenant),
        Some(&pool_name("t4"))
    );
}

#[test]
fn pool_without_ready_nodes_is_skipped() {
    let mut world = world();
    let holder = world.submit(in_pools(&["t4"], gpus(2)));
    world.plan_and_place();
    let run = world.submit(in_pools(&["a100", "t4"], gpus(1)));
    world.accept(Command::LoseNode(commands::LoseNode {
        node: node_name("big"),
        silent_since_us: None,
    }));
    assert_eq!(world.plan_and_place(), []);
    let waiting = explain(&world.state, world.run(run));
    assert_eq!(waiting.summary, "no node of pool a100 is ready");
    world.end(holder, 0, EndKind::Exited { code: 0 });
    assert_eq!(world.plan_and_place(), [run]);
    assert_eq!(pool_of(&world, run), "t4");
}

#[test]
fn gpu_memory_cap_of_ml_model_counts_placements_across_pools() {
    let mut world = world();
    world.set_policy(|policy| {
        policy.gpu_memory_cap_sums_mib = [("bert".to_owned(), 25_000)].into();
    });
    let bert = |pools: &[&str]| WorkloadSpec {
        model: Some("bert".to_owned()),
        gpu_memory_mib: Some(10_000),
        ..in_pools(pools, gpus(1))
    };
    let runs: Vec<RunId> = [&["t4"][..], &["t4"], &["t4", "a100"]]
        .into_iter()
        .map(|pools| world.submit(bert(pools)))
        .collect();
    assert_eq!(world.plan_and_place(), runs[..2]);
}
