//! Tests that no more runs are preempted than necessary, and that concurrent preemptions are counted together. The plan
//! checker found these cases in random command sequences.

use coordinator_core::commands::{self, Command, ParentChange};
use coordinator_core::runs::EndKind;
use coordinator_fixtures::*;
use coordinator_scheduler::plan;
use platform_spec::{RunId, WorkloadSpec};

const MINUTE_US: u64 = 60_000_000;

fn priority(priority: i32, spec: WorkloadSpec) -> WorkloadSpec {
    WorkloadSpec { priority, ..spec }
}

#[test]
fn preempts_one_multi_node_run_to_free_two_nodes() {
    let mut world = World::with_nodes(&[
        ("node-1", "2xA100-80G"),
        ("node-2", "2xA100-80G"),
        ("node-3", "2xA100-80G"),
        ("node-4", "2xA100-80G"),
    ]);
    world.quota("nlp", 4, None, None);
    let pair = |spec| WorkloadSpec { nodes: 2, ..spec };
    let first = world.submit_for("guests", pair(gpus(2)));
    world.place_on(first, &[("node-1", &[0, 1]), ("node-3", &[0, 1])]);
    let second = world.submit_for("guests", pair(gpus(2)));
    world.place_on(second, &[("node-2", &[0, 1]), ("node-4", &[0, 1])]);
    world.now_us += MINUTE_US;
    // Preempting one multi-node run is enough. Choosing the cheapest run on each node would preempt both.
    world.submit_for("nlp", pair(gpus(2)));
    let stopped = world.plan_and_preempt();
    assert_eq!(stopped.len(), 1, "{stopped:?}");
}

#[test]
fn run_preempted_to_meet_tenant_limit_also_frees_capacity() {
    let mut world = World::with_nodes(&[("node-1", "A100-80G,2xT4-16G"), ("node-2", "2xT4-16G")]);
    world.quota("nlp", 2, Some(3), None);
    let on_two = world.submit_for("nlp", gpus(2));
    world.place_on(on_two, &[("node-2", &[0, 1])]);
    world.now_us += MINUTE_US;
    let on_one = world.submit_for("nlp", gpus(1));
    world.place_on(on_one, &[("node-1", &[1])]);
    world.now_us += MINUTE_US;
    // `on_one` is the cheaper victim, but 2 + 2 GPUs would exceed the limit of 3. Preempting `on_two` suffices.
    let urgent = WorkloadSpec {
        gpu_model: Some("T4".to_owned()),
        ..gpus(2)
    };
    world.submit_for("nlp", priority(9, urgent));
    assert_eq!(world.plan_and_preempt(), [on_two]);
}

#[test]
fn no_preemption_when_cancelled_run_brings_tenant_under_its_limit() {
    let mut world = World::with_nodes(&[("node-1", "8xA100-80G")]);
    world.quota("nlp", 2, Some(4), None);
    let cancelled = world.submit_for("nlp", gpus(2));
    for _ in 0..2 {
        world.submit_for("nlp", gpus(1));
    }
    world.plan_and_place();
    world.now_us += MINUTE_US;
    world.cancel(cancelled);
    world.submit_for("nlp", priority(9, gpus(1)));
    assert!(plan(&world.state, world.now_us).is_empty());
}

#[test]
fn sibling_tenants_together_reclaim_no_more_than_their_parents_quota() {
    let mut world = World::with_nodes(&[
        ("node-1", "4xA100-80G"),
        ("node-2", "4xA100-80G"),
        ("node-3", "2xA100-80G"),
    ]);
    for tenant in ["research", "nlp", "audio", "vision"] {
        world.tenant(tenant);
    }
    for tenant in ["nlp", "audio", "vision"] {
        world.accept(Command::SetTenant(commands::SetTenant {
            tenant: tenant_name(tenant),
            parent: ParentChange::Under(tenant_name("research")),
            weight: None,
        }));
    }
    world.quota("research", 4, None, None);
    world.quota("nlp", 2, None, None);
    world.quota("audio", 2, None, None);
    world.quota("products", 4, None, None);
    // `vision` borrows 2 GPUs of its parent `research`, so `research` can reclaim only 2 from other tenants.
    let sibling = world.submit_for("vision", gpus(2));
    world.place_on(sibling, &[("node-3", &[0, 1])]);
    let unrelated: Vec<RunId> = [
        ("node-1", [0_u32, 1]),
        ("node-1", [2, 3]),
        ("node-2", [0, 1]),
    ]
    .into_iter()
    .map(|(node, devices)| {
        let run = world.submit_for("products", gpus(2));
        world.place_on(run, &[(node, &devices)]);
        run
    })
    .collect();
    let last = world.submit_for("products", gpus(2));
    world.place_on(last, &[("node-2", &[2, 3])]);
    world.now_us += MINUTE_US;
    world.submit_for("nlp", gpus(2));
    world.submit_for("audio", gpus(2));
    let stopped = world.plan_and_preempt();
    assert_eq!(stopped.len(), 2, "{stopped:?}");
    assert!(
        stopped.contains(&sibling),
        "sibling should be preempted first: got {stopped:?}, others are {unrelated:?} and {last}"
    );
}

#[test]
fn gpus_freed_on_cordoned_node_are_not_lendable() {
    let mut world = World::with_nodes(&[
        ("node-1", "2xA100-80G"),
        ("node-2", "2xA100-80G"),
        ("node-3", "2xA100-80G"),
    ]);
    world.quota("products", 0, Some(3), None);
    let on_cordoned = world.submit_for("products", gpus(2));
    world.place_on(on_cordoned, &[("node-3", &[0, 1])]);
    let on_ready = world.submit_for("products", gpus(1));
    world.place_on(on_ready, &[("node-1", &[0])]);
    let guest = world.submit_for("guests", gpus(2));
    world.place_on(guest, &[("node-2", &[0, 1])]);
    world.quota("nlp", 2, None, Some(0));
    world.accept(Command::Cordon(commands::Cordon {
        node: node_name("node-3"),
        reason: "a fan".to_owned(),
    }));
    world.now_us += MINUTE_US;
    // Preempting all runs of `products` leaves 2 idle GPUs on ready nodes, but both are quota that `nlp` withholds.
    world.submit_for("products", priority(9, gpus(2)));
    assert!(plan(&world.state, world.now_us).is_empty());
}

#[test]
fn gpus_of_preempted_run_stay_reserved_after_memory_cap_change() {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G")]);
    let low = world.submit(WorkloadSpec {
        model: Some("bert".to_owned()),
        ..priority(-1, gpus(1))
    });
    world.plan_and_place();
    world.now_us += MINUTE_US;
    // `low` has all memory of its GPU. Under the new cap it would get an eighth.
    world.set_policy(|policy| {
        policy.gpu_memory_caps_mib = [("bert".to_owned(), 10_240)].into();
    });
    world.submit(gpus(2));
    assert_eq!(world.plan_and_preempt(), [low]);
    world.submit(gpus(1));
    assert!(
        plan(&world.state, world.now_us).is_empty(),
        "both are reserved"
    );
}

#[test]
fn gpus_of_cancelled_run_are_reserved_for_preempting_run() {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G")]);
    let low = world.submit(priority(-1, gpus(1)));
    world.place_on(low, &[("node-1", &[0])]);
    let cancelled = world.submit(gpus(1));
    world.place_on(cancelled, &[("node-1", &[1])]);
    world.now_us += MINUTE_US;
    world.cancel(cancelled);
    let urgent = world.submit(gpus(2));
    assert_eq!(world.plan_and_preempt(), [low]);
    world.end(low, 0, EndKind::Stopped);
    world.submit(gpus(1));
    assert!(
        plan(&world.state, world.now_us).is_empty(),
        "both are reserved"
    );
    world.end(cancelled, 0, EndKind::Stopped);
    assert_eq!(world.plan_and_place(), [urgent]);
}

#[test]
fn partly_ended_multi_node_run_frees_only_its_remaining_gpus() {
    let mut world = World::with_nodes(&[
        ("node-1", "A100-80G,T4-16G"),
        ("node-2", "A100-80G,T4-16G"),
        ("node-3", "4xA100-80G"),
    ]);
    let pair = WorkloadSpec {
        nodes: 2,
        gpu_model: Some("T4".to_owned()),
        ..priority(-1, gpus(1))
    };
    let half_ended = world.submit_for("nlp", pair);
    let others = world.submit_for("nlp", priority(-1, gpus(4)));
    world.plan_and_place();
    world.end(half_ended, 0, EndKind::Exited { code: 0 });
    world.now_us += MINUTE_US;
    // The tenant uses 5 GPUs when the limit of 4 is set. Freeing one and adding one still makes 5.
    world.quota("nlp", 4, Some(4), None);
    let urgent = WorkloadSpec {
        gpu_model: Some("T4".to_owned()),
        ..gpus(1)
    };
    world.submit_for("nlp", urgent);
    let mut stopped = world.plan_and_preempt();
    stopped.sort();
    assert_eq!(stopped, [others]);
}

#[test]
fn reclaims_for_identical_runs_without_waiting() {
    let mut world = World::with_nodes(&[("node-1", "4xA100-80G"), ("node-2", "4xA100-80G")]);
    world.quota("nlp", 6, None, None);
    for _ in 0..8 {
        world.submit_for("guests", gpus(1));
    }
    world.plan_and_place();
    world.now_us += MINUTE_US;
    for _ in 0..8 {
        world.submit_for("nlp", gpus(1));
    }
    // Plan repeatedly, because each plan makes room for only one waiting run per node.
    let mut stopped = Vec::new();
    loop {
        match world.plan_and_preempt() {
            more if more.is_empty() => break,
            more => stopped.extend(more),
        }
    }
    assert_eq!(
        stopped.len(),
        7,
        "expected 6 for quota and 1 for fair share: {stopped:?}"
    );
}
