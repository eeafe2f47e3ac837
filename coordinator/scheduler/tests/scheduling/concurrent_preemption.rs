//! Tests new preemptions that begin while a run is still waiting for the runs it preempted to exit.

use coordinator_core::commands::{self, Command, QuotaChange};
use coordinator_core::runs::EndKind;
use coordinator_fixtures::*;
use coordinator_scheduler::explain::{WaitKind, explain};
use coordinator_scheduler::plan;
use platform_spec::{RunId, WorkloadSpec};

const MINUTE_US: u64 = 60_000_000;

/// A state change made while victims are stopping.
type Change = fn(&mut World);

fn of_model(model: &str, spec: WorkloadSpec) -> WorkloadSpec {
    WorkloadSpec {
        gpu_model: Some(model.to_owned()),
        ..spec
    }
}

fn cordon(world: &mut World, node: &str) {
    world.accept(Command::Cordon(commands::Cordon {
        node: node_name(node),
        reason: "a test".to_owned(),
    }));
}

fn cancel(world: &mut World, run: RunId) {
    world.accept(Command::Cancel(commands::Cancel { run, reason: None }));
}

#[test]
fn preempting_run_loses_nodes_set_aside_for_it_when_requeued() {
    let mut world = World::with_nodes(&[("node-1", "A100-80G"), ("node-2", "A100-80G")]);
    let holders = [0, 1].map(|_| world.submit(gpus(1)));
    world.plan_and_place();
    world.now_us += MINUTE_US;
    let urgent = world.submit(WorkloadSpec {
        priority: 10,
        ..gpus(1)
    });
    let stopped = world.plan_and_preempt();
    assert_eq!(stopped, holders[..1]);
    // The second run exits normally. The victim is still in its grace period when the preemptor's node is lost.
    world.end(holders[1], 0, EndKind::Exited { code: 0 });
    assert_eq!(world.plan_and_place(), [urgent]);
    world.end(urgent, 0, EndKind::Lost);
    cordon(&mut world, "node-2");
    let reason = world.attempt(stopped[0]).stopping.clone();
    let reason = reason.expect("victim should be stopping");
    assert_eq!(reason.preemptor(), Some(urgent));
    assert!(world.state.waiting_preemptor(&reason).is_none());
    let waiting = explain(&world.state, world.run(urgent));
    assert_eq!(waiting.tier, WaitKind::WaitingForCapacity);
}

#[test]
fn preempting_run_blocked_by_quota_does_not_block_other_runs_of_its_tenant() {
    let nodes = ["node-1", "node-2", "node-3"].map(|name| (name, "A100-80G"));
    let mut world = World::with_nodes(&nodes);
    world.quota("nlp", 2, None, None);
    let guests = [0, 1, 2].map(|_| world.submit_for("guests", gpus(1)));
    world.plan_and_place();
    world.now_us += MINUTE_US;
    let unstoppable = |nodes| WorkloadSpec {
        preemptible: false,
        ..gang(nodes)
    };
    let pair = world.submit_for("nlp", unstoppable(2));
    assert_eq!(world.plan_and_preempt(), guests[..2]);
    for guest in &guests[..2] {
        world.end(*guest, 0, EndKind::Stopped);
    }
    // Another run of the tenant is placed first, so the multi-node run would now have to borrow quota.
    let other = world.submit_for("nlp", gpus(1));
    world.place_on(other, &[("node-1", &[0])]);
    cancel(&mut world, guests[2]);
    let small = world.submit_for("nlp", unstoppable(1));
    assert_eq!(world.plan_and_place(), [small]);
    assert!(world.run(pair).has_claim);
}

#[test]
fn preemptor_waiting_for_gpus_of_cancelled_run_counts_against_quota() {
    let nodes = ["node-1", "node-2", "node-3"].map(|name| (name, "A100-80G"));
    let mut world = World::with_nodes(&nodes);
    world.quota("nlp", 1, None, None);
    let guests = [0, 1, 2].map(|_| world.submit_for("guests", gpus(1)));
    world.plan_and_place();
    world.now_us += MINUTE_US;
    let first = world.submit_for("nlp", gpus(1));
    assert_eq!(world.plan_and_preempt(), guests[..1]);
    // The node reserved for the preemptor becomes unusable, and a run on another node is cancelled.
    cordon(&mut world, "node-1");
    world.end(guests[0], 0, EndKind::Stopped);
    cancel(&mut world, guests[1]);
    let second = world.submit_for(
        "nlp",
        WorkloadSpec {
            gpu_memory_mib: Some(1_000),
            ..gpus(1)
        },
    );
    assert!(
        plan(&world.state, world.now_us).is_empty(),
        "the quota covers only one run"
    );
    world.end(guests[1], 0, EndKind::Stopped);
    assert_eq!(world.plan_and_place(), [first]);
    assert!(plan(&world.state, world.now_us).is_empty());
    assert!(world.state.queues().contains(world.run(second)));
}

#[test]
fn does_not_preempt_for_capacity_set_aside_for_another_run() {
    let mut world = World::with_nodes(&[("node-1", "4xA100-80G"), ("node-2", "2xT4-16G")]);
    world.quota("nlp", 3, None, None);
    world.quota("vision", 2, None, None);
    let own = world.submit_for("nlp", gpus(1));
    let guests = [0, 1].map(|_| world.submit_for("guests", gpus(1)));
    for (run, device) in [(own, 0), (guests[0], 1), (guests[1], 2)] {
        world.place_on(run, &[("node-1", &[device])]);
    }
    world.now_us += MINUTE_US;
    // One GPU is idle, and preemption will free a second.
    let first = world.submit_for("nlp", of_model("A100", gpus(2)));
    let stopped = world.plan_and_preempt();
    assert_eq!(stopped, guests[..1]);
    // Preempting the other guest run would yield only one GPU, because the idle GPU is reserved for `first`.
    let second = world.submit_for("vision", of_model("A100", gpus(2)));
    assert!(plan(&world.state, world.now_us).is_empty());
    world.end(guests[0], 0, EndKind::Stopped);
    assert_eq!(world.plan_and_place(), [first, guests[0]]);
    assert!(world.state.queues().contains(world.run(second)));
}

#[test]
fn sets_no_nodes_aside_when_limits_would_block_the_preempting_run() {
    let changes: [(&str, Change); 3] = [
        ("per-model limit", |world| {
            world.accept(Command::SetQuota(QuotaChange {
                model: Some("A100-80G".to_owned()),
                ..quota("nlp", 0, Some(2), None)
            }));
        }),
        ("lending limit", |world| {
            world.quota("vision", 1, None, Some(0));
        }),
        ("aggregate GPU memory cap", |world| {
            world.set_policy(|policy| {
                policy.gpu_memory_cap_sums_mib = [("bert*".to_owned(), 100_000)].into();
            });
        }),
    ];
    for (case, change) in changes {
        let mut world = World::with_nodes(&[("node-1", "4xA100-80G")]);
        let holder = world.submit_for("nlp", gpus(4));
        world.plan_and_place();
        world.now_us += MINUTE_US;
        let urgent = WorkloadSpec {
            priority: 10,
            model: Some("bert-large".to_owned()),
            ..gpus(4)
        };
        world.submit_for("nlp", urgent);
        assert_eq!(world.plan_and_preempt(), [holder], "{case}");
        change(&mut world);
        world.end(holder, 0, EndKind::Exited { code: 0 });
        let small = world.submit_for("nlp", gpus(1));
        assert_eq!(world.plan_and_place(), [small], "{case}");
    }
}

#[test]
fn sets_aside_only_gpu_models_within_tenant_limit() {
    let mut world = World::with_nodes(&[("node-a", "2xA100-80G"), ("node-t", "2xT4-16G")]);
    world.tenant("nlp");
    world.accept(Command::SetQuota(QuotaChange {
        model: Some("A100-80G".to_owned()),
        ..quota("nlp", 0, Some(0), None)
    }));
    let holder = world.submit_for("nlp", of_model("T4", gpus(1)));
    world.plan_and_place();
    world.now_us += MINUTE_US;
    let urgent = world.submit_for(
        "nlp",
        WorkloadSpec {
            priority: 10,
            ..gpus(2)
        },
    );
    assert_eq!(world.plan_and_preempt(), [holder]);
    world.submit_for("others", of_model("T4", gpus(1)));
    let elsewhere = world.submit_for("others", of_model("A100", gpus(1)));
    assert_eq!(world.plan_and_place(), [elsewhere]);
    world.end(holder, 0, EndKind::Stopped);
    assert_eq!(world.plan_and_place(), [urgent]);
}

#[test]
fn freed_gpus_go_to_second_preempting_run_if_first_starts_elsewhere() {
    let mut world = World::with_nodes(&[
        ("node-1", "2xA100-80G"),
        ("node-2", "A100-80G"),
        ("node-3", "2xA100-80G"),
    ]);
    world.quota("nlp", 3, None, None);
    let busy = |spec| WorkloadSpec {
        cpu_milli: Some(60_000),
        ..spec
    };
    let guests = [busy(gpus(1)), gpus(1), gpus(1), gpus(2)];
    let guests = guests.map(|spec| world.submit_for("guests", spec));
    let places: [(&str, &[u32]); 4] = [
        ("node-1", &[0]),
        ("node-1", &[1]),
        ("node-2", &[0]),
        ("node-3", &[0, 1]),
    ];
    for (guest, place) in guests.iter().zip(places) {
        world.place_on(*guest, &[place]);
    }
    world.now_us += MINUTE_US;
    let first = world.submit_for("nlp", busy(gpus(1)));
    let second = world.submit_for("nlp", gpus(2));
    assert_eq!(world.plan_and_preempt(), [guests[0], guests[3]]);
    // The second preemptor's node becomes unusable. The first preemptor fits elsewhere before its victim exits.
    cordon(&mut world, "node-3");
    world.end(guests[3], 0, EndKind::Exited { code: 0 });
    world.end(guests[1], 0, EndKind::Exited { code: 0 });
    world.end(guests[2], 0, EndKind::Exited { code: 0 });
    world.submit_for("guests", gpus(1));
    assert_eq!(world.plan_and_place(), [first]);
    world.end(guests[0], 0, EndKind::Exited { code: 0 });
    assert_eq!(world.plan_and_place(), [second]);
}

#[test]
fn lending_limit_holds_while_owner_waits_for_another_gpu_model() {
    let mut world = World::with_nodes(&[("node-s", "3xA100-40G"), ("node-l", "4xA100-80G")]);
    let guests = [3, 4].map(|count| world.submit_for("guests", gpus(count)));
    world.plan_and_place();
    world.now_us += MINUTE_US;
    world.quota("nlp", 3, None, None);
    world.accept(Command::SetQuota(QuotaChange {
        model: Some("A100-80G".to_owned()),
        ..quota("nlp", 3, None, Some(0))
    }));
    // The run accepts either GPU model, and capacity is reserved for it on the smaller model.
    world.submit_for("nlp", gpus(3));
    assert_eq!(world.plan_and_preempt(), guests[..1]);
    let urgent = WorkloadSpec {
        priority: 10,
        ..gpus(2)
    };
    // Preemption would free four GPUs, but a lending limit withholds three, so the run could not start.
    world.submit_for("guests", urgent);
    assert!(plan(&world.state, world.now_us).is_empty());
}
