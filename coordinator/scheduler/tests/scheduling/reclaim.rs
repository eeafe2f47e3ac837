//! Scheduling with quota, borrowing and reclaim.

use coordinator_core::commands::{self, Command, ParentChange};
use coordinator_core::runs::EndKind;
use coordinator_fixtures::*;
use coordinator_scheduler::explain::{WaitKind, explain};
use coordinator_scheduler::plan;
use platform_spec::{RankPhase, RunId, WorkloadSpec};

const MINUTE_US: u64 = 60_000_000;

fn priority(priority: i32, spec: WorkloadSpec) -> WorkloadSpec {
    WorkloadSpec { priority, ..spec }
}

fn stop(world: &mut World, runs: &[RunId]) {
    for run in runs {
        for member in 0..world.attempt(*run).members.len() as u32 {
            world.end(*run, member, EndKind::Stopped);
        }
    }
}

#[test]
fn run_within_quota_starts_before_borrower_submitted_earlier() {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G")]);
    world.quota("nlp", 1, None, None);
    let borrower = world.submit_for("guests", priority(100, gpus(1)));
    world.submit_for("guests", gpus(1));
    let owner = world.submit_for("nlp", gpus(1));
    assert_eq!(world.plan_and_place(), [owner, borrower]);
}

#[test]
fn idle_quota_is_borrowed_up_to_lending_limit() {
    let mut world = World::with_nodes(&[("node-1", "8xA100-80G")]);
    world.quota("nlp", 6, None, Some(2));
    for _ in 0..8 {
        world.submit_for("guests", gpus(1));
    }
    assert_eq!(
        world.plan_and_place().len(),
        4,
        "2 unassigned GPUs and 2 lent"
    );
    let waiting = world
        .state
        .live()
        .last()
        .copied()
        .expect("a run should be queued");
    let waiting = explain(&world.state, world.run(waiting));
    assert_eq!(waiting.tier, WaitKind::OverQuota);
    assert_eq!(
        waiting.summary,
        "the run would borrow 1 GPUs in pool default: 4 are idle, but lending limits reserve 4 of them"
    );
}

#[test]
fn owner_reclaims_after_minimum_run_time_and_grace_period() {
    let mut world = World::with_nodes(&[("node-1", "4xA100-80G")]);
    world.quota("nlp", 2, None, None);
    let borrowers: Vec<RunId> = (0..4)
        .map(|_| world.submit_for("guests", gpus(1)))
        .collect();
    world.plan_and_place();
    let placed_us = world.now_us;
    let owner = world.submit_for("nlp", gpus(2));
    let deferred_plan = plan(&world.state, world.now_us);
    assert!(deferred_plan.is_empty());
    assert_eq!(
        deferred_plan.replan_at_us,
        Some(placed_us + world.state.policy().minimum_run_ms * 1000),
        "plan should set a replan time"
    );
    let waiting = explain(&world.state, world.run(owner));
    assert_eq!(
        waiting.reasons,
        [
            "1 of 1 nodes: GPUs exhausted",
            "run-1, run-2, run-3, run-4 may be preempted for this run after running for 30 s",
            "devices of 1 node (node-1) are kept free for this run: it starts within 60 s, once borrowers are preempted",
        ]
    );
    world.now_us = deferred_plan
        .replan_at_us
        .expect("plan should set a replan time");
    let stopped = world.plan_and_preempt();
    assert_eq!(stopped, [borrowers[0], borrowers[1]]);
    assert_eq!(
        explain(&world.state, world.run(owner)).tier,
        WaitKind::WaitingForPreempted
    );
    // During the grace period, no other run is preempted and freed GPUs stay reserved.
    assert!(plan(&world.state, world.now_us + MINUTE_US).is_empty());
    stop(&mut world, &stopped[..1]);
    let latecomer = world.submit_for("guests", gpus(1));
    assert!(
        plan(&world.state, world.now_us).is_empty(),
        "freed GPU should be reserved"
    );
    stop(&mut world, &stopped[1..]);
    assert_eq!(world.plan_and_place(), [owner]);
    assert!(world.state.queues().contains(world.run(latecomer)));
}

#[test]
fn node_is_reserved_for_owner_during_borrowers_minimum_run_time() {
    let mut world = World::with_nodes(&[("node-1", "4xA100-80G"), ("node-2", "2xT4-16G")]);
    world.quota("nlp", 4, None, None);
    let short = world.submit_for("guests", gpus(1));
    world.place_on(short, &[("node-1", &[0])]);
    let long = world.submit_for("guests", gpus(3));
    world.place_on(long, &[("node-1", &[1, 2, 3])]);
    let owner = world.submit_for("nlp", gpus(4));
    world.now_us += MINUTE_US / 6;
    world.end(short, 0, EndKind::Exited { code: 0 });
    // Both nodes have room, but a guest run on node-1 would delay the quota owner by its minimum run time.
    let guest = world.submit_for("guests", gpus(1));
    let late = world.submit_for(
        "guests",
        WorkloadSpec {
            gpu_model: Some("A100".to_owned()),
            ..gpus(1)
        },
    );
    assert_eq!(world.plan_and_place(), [guest]);
    assert_eq!(world.attempt(guest).members[0].node, node_name("node-2"));
    let waiting = explain(&world.state, world.run(late));
    assert_eq!(waiting.tier, WaitKind::WaitingForReserved);
    let deferred_plan = plan(&world.state, world.now_us);
    world.now_us = deferred_plan
        .replan_at_us
        .expect("plan should set a replan time");
    assert_eq!(world.plan_and_preempt(), [long]);
    stop(&mut world, &[long]);
    assert_eq!(world.plan_and_place(), [owner]);
    assert!(world.state.queues().contains(world.run(late)));
}

#[test]
fn preempts_runs_that_lose_the_least_work() {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G"), ("node-2", "2xT4-16G")]);
    world.quota("nlp", 2, None, None);
    let old = world.submit_for("guests", gpus(1));
    world.place_on(old, &[("node-1", &[0])]);
    world.now_us += 10 * MINUTE_US;
    let young = world.submit_for("guests", gpus(1));
    world.place_on(young, &[("node-1", &[1])]);
    let elsewhere = world.submit_for("guests", gpus(2));
    world.place_on(elsewhere, &[("node-2", &[0, 1])]);
    world.now_us += MINUTE_US;
    world.submit_for(
        "nlp",
        WorkloadSpec {
            gpu_model: Some("A100".to_owned()),
            ..gpus(1)
        },
    );
    assert_eq!(world.plan_and_preempt(), [young]);
}

#[test]
fn preempts_most_recently_checkpointed_run() {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G")]);
    world.quota("nlp", 1, None, None);
    let [first, second, _] = [0, 1, 2].map(|_| world.submit_for("guests", gpus(1)));
    world.plan_and_place();
    for run in [first, second] {
        world.report(run, 0, RankPhase::Running);
    }
    world.now_us += 10 * MINUTE_US;
    let checkpoint = |world: &mut World, run: RunId| {
        let (node, mut report) = world.build_report(run, 0, RankPhase::Running);
        report.checkpointed_us = Some(world.now_us);
        world.send(node, report);
    };
    checkpoint(&mut world, first);
    world.now_us += MINUTE_US;
    checkpoint(&mut world, second);
    world.now_us += MINUTE_US;
    let owner = world.submit_for("nlp", gpus(1));
    assert_eq!(world.plan_and_preempt(), [second]);
    stop(&mut world, &[second]);
    assert_eq!(world.plan_and_place(), [owner]);
    world.end(owner, 0, EndKind::Exited { code: 0 });
    // The new attempt has no checkpoint yet, but has less work to lose than `first`.
    assert_eq!(world.plan_and_place(), [second]);
    assert_eq!(world.attempt(second).checkpointed_us, None);
}

#[test]
fn no_preemption_when_run_would_still_not_fit() {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G")]);
    world.quota("nlp", 2, None, None);
    let mine = world.submit_for("nlp", gpus(1));
    let borrower = world.submit_for("guests", gpus(1));
    world.plan_and_place();
    world.now_us += MINUTE_US;
    // The new run needs the whole node, but tenant `nlp` cannot preempt its own run there.
    world.submit_for("nlp", gpus(2));
    assert!(plan(&world.state, world.now_us).is_empty());
    for run in [mine, borrower] {
        assert!(world.attempt(run).stopping.is_none());
    }
}

#[test]
fn multi_node_run_reclaims_only_as_many_nodes_as_needed() {
    let mut world = World::with_nodes(&[
        ("node-1", "2xA100-80G"),
        ("node-2", "2xA100-80G"),
        ("node-3", "2xA100-80G"),
    ]);
    world.quota("nlp", 4, None, None);
    let borrowers: Vec<RunId> = (0..3)
        .map(|_| world.submit_for("guests", gpus(2)))
        .collect();
    world.plan_and_place();
    world.now_us += MINUTE_US;
    let owner = world.submit_for(
        "nlp",
        WorkloadSpec {
            nodes: 2,
            ..gpus(2)
        },
    );
    let stopped = world.plan_and_preempt();
    assert_eq!(stopped, borrowers[..2]);
    stop(&mut world, &stopped);
    assert_eq!(world.plan_and_place(), [owner]);
}

#[test]
fn reclaims_from_sibling_tenant_before_more_distant_tenants() {
    let mut world = World::with_nodes(&[("node-1", "4xA100-80G")]);
    for tenant in ["research", "nlp", "vision", "products"] {
        world.tenant(tenant);
    }
    for tenant in ["nlp", "vision"] {
        world.accept(Command::SetTenant(commands::SetTenant {
            tenant: tenant_name(tenant),
            parent: ParentChange::Under(tenant_name("research")),
            weight: None,
        }));
    }
    world.quota("research", 3, None, None);
    world.quota("nlp", 2, None, None);
    world.quota("vision", 1, None, None);
    world.quota("products", 1, None, None);
    let sibling = world.submit_for("vision", gpus(2));
    world.plan_and_place();
    world.now_us += MINUTE_US;
    let other = world.submit_for("products", gpus(2));
    world.plan_and_place();
    world.now_us += MINUTE_US;
    // `research` uses 2 of its 3 GPUs. Two more would exceed its quota, so it cannot reclaim from `products`, although
    // that tenant also borrows and has less work to lose.
    world.submit_for("nlp", gpus(2));
    assert_eq!(world.plan_and_preempt(), [sibling]);
    assert!(world.attempt(other).stopping.is_none());
}

#[test]
fn higher_priority_preempts_within_tenant_at_its_limit() {
    let mut world = World::with_nodes(&[("node-1", "4xA100-80G")]);
    world.quota("nlp", 2, Some(2), None);
    let (first, second) = (
        world.submit_for("nlp", priority(-1, gpus(1))),
        world.submit_for("nlp", priority(-2, gpus(1))),
    );
    let other = world.submit_for("guests", gpus(2));
    world.plan_and_place();
    world.now_us += MINUTE_US;
    let urgent = world.submit_for("nlp", priority(10, gpus(1)));
    let stopped = world.plan_and_preempt();
    assert_eq!(stopped.len(), 1);
    assert!(
        [first, second].contains(&stopped[0]),
        "equal loss: {stopped:?}"
    );
    stop(&mut world, &stopped);
    assert_eq!(world.plan_and_place(), [urgent]);
    assert!(world.attempt(other).stopping.is_none());
}

#[test]
fn idle_gpus_are_shared_by_weight_regardless_of_queue_length() {
    let mut world = World::with_nodes(&[("node-1", "8xA100-80G")]);
    for _ in 0..500 {
        world.submit_for("greedy", priority(100, gpus(1)));
    }
    for _ in 0..8 {
        world.submit_for("modest", gpus(1));
    }
    world.accept(Command::SetTenant(commands::SetTenant {
        tenant: tenant_name("modest"),
        parent: ParentChange::Keep,
        weight: Some(3),
    }));
    world.plan_and_place();
    let pool = pool_name("default");
    let held = ["greedy", "modest"].map(|name| world.state.used_milli(&tenant_name(name), &pool));
    assert_eq!(held, [2_000, 6_000]);
}

#[test]
fn tenant_fair_share_is_independent_of_its_number_of_children() {
    let mut world = World::with_nodes(&[("node-1", "8xA100-80G")]);
    for tenant in ["many", "one"] {
        world.tenant(tenant);
    }
    for team in 0..4 {
        let team = format!("team-{team}");
        world.tenant(&team);
        world.accept(Command::SetTenant(commands::SetTenant {
            tenant: tenant_name(&team),
            parent: ParentChange::Under(tenant_name("many")),
            weight: None,
        }));
        for _ in 0..8 {
            world.submit_for(&team, gpus(1));
        }
    }
    for _ in 0..8 {
        world.submit_for("one", gpus(1));
    }
    world.plan_and_place();
    let pool = pool_name("default");
    let held = ["many", "one", "team-0", "team-3"]
        .map(|name| world.state.used_milli(&tenant_name(name), &pool));
    assert_eq!(held, [4_000, 4_000, 1_000, 1_000]);
}

#[test]
fn preempting_run_gets_freed_gpus_before_older_queued_runs() {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G")]);
    let holders = [
        world.submit_for("busy", gpus(1)),
        world.submit_for("busy", gpus(1)),
    ];
    world.plan_and_place();
    world.now_us += MINUTE_US;
    // The other tenant has no usage, so fair share would schedule it first.
    let other = world.submit_for("other", gpus(1));
    let urgent = world.submit_for("busy", priority(10, gpus(1)));
    let stopped = world.plan_and_preempt();
    assert_eq!(stopped, [holders[0]]);
    stop(&mut world, &stopped);
    assert_eq!(world.plan_and_place(), [urgent]);
    assert!(world.state.queues().contains(world.run(other)));
    assert!(
        !world.run(urgent).has_claim,
        "preemption should be complete"
    );
}

#[test]
fn run_that_cannot_reclaim_does_not_block_one_that_can() {
    let mut world = World::with_nodes(&[("node-1", "4xA100-80G")]);
    world.quota("nlp", 2, None, None);
    world.submit_for("nlp", gpus(1));
    let borrower = world.submit_for("guests", gpus(3));
    world.plan_and_place();
    world.now_us += MINUTE_US;
    let non_preemptible = WorkloadSpec {
        preemptible: false,
        ..gpus(2)
    };
    world.submit_for("nlp", non_preemptible);
    world.submit_for("nlp", gpus(1));
    assert_eq!(world.plan_and_preempt(), [borrower]);
}

#[test]
fn tenant_reclaims_quota_when_sibling_uses_up_parent_limit() {
    let mut world = World::with_nodes(&[("node-1", "8xA100-80G")]);
    for tenant in ["products", "ads", "shop"] {
        world.tenant(tenant);
    }
    for tenant in ["ads", "shop"] {
        world.accept(Command::SetTenant(commands::SetTenant {
            tenant: tenant_name(tenant),
            parent: ParentChange::Under(tenant_name("products")),
            weight: None,
        }));
    }
    world.quota("products", 6, Some(6), None);
    world.quota("ads", 4, None, None);
    world.quota("shop", 2, None, None);
    let sibling = world.submit_for("shop", gpus(6));
    world.plan_and_place();
    world.now_us += MINUTE_US;
    let owner = world.submit_for("ads", gpus(2));
    assert_eq!(world.plan_and_preempt(), [sibling]);
    stop(&mut world, &[sibling]);
    assert_eq!(world.plan_and_place(), [owner]);
}

#[test]
fn no_preemption_when_lending_limit_would_still_block_run() {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G"), ("node-2", "2xT4-16G")]);
    world.quota("nlp", 2, None, Some(0));
    world.submit_for("guests", gpus(1));
    world.submit_for("guests", gpus(1));
    assert_eq!(world.plan_and_place().len(), 2);
    world.now_us += MINUTE_US;
    // One preemption leaves 3 GPUs idle, but 2 are not lendable, so the run still cannot borrow 2.
    world.submit_for("guests", priority(10, gpus(2)));
    assert!(plan(&world.state, world.now_us).is_empty());
}

#[test]
fn quota_that_may_not_be_lent_stays_reserved_while_preempted_runs_stop() {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G"), ("node-2", "2xT4-16G")]);
    let borrower = world.submit_for("guests", gpus(2));
    world.place_on(borrower, &[("node-1", &[0, 1])]);
    world.quota("nlp", 2, None, Some(0));
    world.now_us += MINUTE_US;
    let owner = world.submit_for(
        "nlp",
        WorkloadSpec {
            gpu_model: Some("A100".to_owned()),
            ..gpus(2)
        },
    );
    assert_eq!(world.plan_and_preempt(), [borrower]);
    // The quota owner uses nothing yet, so its lending limit withholds both idle GPUs from other tenants.
    let other = world.submit_for("guests", gpus(1));
    assert!(plan(&world.state, world.now_us).is_empty());
    stop(&mut world, &[borrower]);
    assert_eq!(
        world.plan_and_place(),
        [owner, borrower],
        "victim should keep its queue position"
    );
    assert!(world.state.queues().contains(world.run(other)));
}

#[test]
fn one_plan_reclaims_for_several_runs_up_to_quota() {
    let mut world = World::with_nodes(&[
        ("node-1", "A100-80G"),
        ("node-2", "A100-80G"),
        ("node-3", "A100-80G"),
        ("node-4", "A100-80G"),
    ]);
    world.quota("nlp", 2, None, None);
    world.quota("vision", 1, None, None);
    for _ in 0..4 {
        world.submit_for("guests", gpus(1));
    }
    world.plan_and_place();
    world.now_us += MINUTE_US;
    let sizes: Vec<RunId> = [1_000, 2_000, 3_000]
        .map(|memory| {
            world.submit_for(
                "nlp",
                WorkloadSpec {
                    gpu_memory_mib: Some(memory),
                    ..gpus(1)
                },
            )
        })
        .to_vec();
    let other = world.submit_for("vision", gpus(1));
    let stopped = world.plan_and_preempt();
    assert_eq!(stopped.len(), 3, "2 for nlp and 1 for vision, in one plan");
    stop(&mut world, &stopped);
    assert_eq!(world.plan_and_place(), [sizes[0], sizes[1], other]);
    assert!(plan(&world.state, world.now_us + MINUTE_US).is_empty());
}

#[test]
fn multi_node_run_reclaims_from_several_tenants() {
    let mut world = World::with_nodes(&[
        ("node-1", "4xA100-80G"),
        ("node-2", "4xA100-80G"),
        ("node-3", "4xA100-80G"),
    ]);
    world.quota("thrifty", 4, None, None);
    world.quota("owner", 8, None, None);
    let lavish = world.submit_for("lavish", gpus(4));
    world.place_on(lavish, &[("node-3", &[0, 1, 2, 3])]);
    world.now_us += MINUTE_US;
    // Only one of these runs is over quota. Both have less work to lose than `lavish`.
    let thrifty = [
        world.submit_for("thrifty", gpus(4)),
        world.submit_for("thrifty", gpus(4)),
    ];
    world.place_on(thrifty[0], &[("node-1", &[0, 1, 2, 3])]);
    world.place_on(thrifty[1], &[("node-2", &[0, 1, 2, 3])]);
    world.now_us += MINUTE_US;
    let pair = WorkloadSpec {
        nodes: 2,
        ..gpus(4)
    };
    let owner = world.submit_for("owner", pair);
    let mut stopped = world.plan_and_preempt();
    stopped.sort();
    assert_eq!(stopped, [lavish, thrifty[0]]);
    stop(&mut world, &stopped);
    assert_eq!(world.plan_and_place(), [owner]);
}

#[test]
fn run_of_tenant_at_its_limit_preempts_no_more_runs_than_needed() {
    let mut world = World::with_nodes(&[("node-1", "8xA100-80G"), ("node-2", "8xA100-80G")]);
    world.quota("nlp", 8, Some(8), None);
    let small = [
        world.submit_for("nlp", gpus(1)),
        world.submit_for("nlp", gpus(1)),
    ];
    let large = world.submit_for("nlp", gpus(6));
    world.plan_and_place();
    world.now_us += MINUTE_US;
    let urgent = world.submit_for("nlp", priority(10, gpus(6)));
    assert_eq!(world.plan_and_preempt(), [large]);
    stop(&mut world, &[large]);
    assert_eq!(world.plan_and_place(), [urgent]);
    for run in small {
        assert!(world.attempt(run).stopping.is_none());
    }
}

#[test]
fn many_distinct_resource_requests_do_not_block_other_tenants() {
    let mut world = World::with_nodes(&[("node-1", "A100-80G,T4-16G")]);
    world.submit_for("modest", gpus(1));
    world.plan_and_place();
    let odd = |memory| WorkloadSpec {
        gpu_model: Some("A100-80G".to_owned()),
        gpu_memory_mib: Some(memory),
        ..gpus(1)
    };
    for memory in 1..400 {
        world.submit_for("odd", odd(memory));
    }
    let other = world.submit_for("modest", gpus(1));
    let placed = world.plan_and_place();
    assert!(placed.contains(&other), "{placed:?}");
}
