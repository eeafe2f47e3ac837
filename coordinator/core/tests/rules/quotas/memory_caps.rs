//! Caps on the total GPU memory of all runs that use the same ML model.

use coordinator_core::commands;
use coordinator_core::commands::Command;
use coordinator_core::runs::EndKind;
use coordinator_fixtures::*;
use coordinator_scheduler::explain::{WaitKind, explain};
use platform_spec::WorkloadSpec;

fn for_model(model: &str, memory_mib: u64) -> WorkloadSpec {
    WorkloadSpec {
        model: Some(model.to_owned()),
        gpu_memory_mib: Some(memory_mib),
        ..share(100)
    }
}

fn capped(devices: &str, caps: &[(&str, u64)]) -> World {
    let mut world = World::with_nodes(&[("node-1", devices)]);
    world.set_policy(|policy| {
        policy.gpu_memory_cap_sums_mib = caps
            .iter()
            .map(|(pattern, cap)| ((*pattern).to_owned(), *cap))
            .collect();
    });
    world
}

#[test]
fn run_waits_while_total_memory_cap_is_reached() {
    let mut world = capped("4xA100-80G", &[("bert*", 25_000)]);
    let first = world.submit(for_model("bert-base", 10_000));
    let second = world.submit(for_model("bert-large", 10_000));
    let third = world.submit(for_model("bert-base", 10_000));
    let other = world.submit(for_model("gpt", 10_000));
    let placed = world.plan_and_place();
    assert_eq!(
        placed,
        [first, second, other],
        "the cap should cover all matching models"
    );
    assert_eq!(world.state.gpu_memory_held_mib("bert*"), 20_000);
    let error = world
        .try_place(placement(third, 1, &[("node-1", &[3])]))
        .expect_err("placement exceeds the cap");
    let message = "models bert* use 20000 MiB of their total GPU memory cap of 25000 MiB, and this run needs 10000 MiB";
    assert_eq!(error, message);
    let waiting = explain(&world.state, world.run(third));
    assert_eq!(
        (waiting.tier, waiting.summary.as_str()),
        (WaitKind::OverCap, message)
    );
    assert_eq!(world.plan_and_place(), [], "still blocked by the cap");
    world.end(first, 0, EndKind::Exited { code: 0 });
    assert_eq!(world.plan_and_place(), [third]);
}

#[test]
fn rejects_single_run_above_total_memory_cap() {
    let mut world = capped("4xA100-80G", &[("bert*", 100_000), ("bert-large", 30_000)]);
    let rejection = world.reject(submit(for_model("bert-large", 40_000)));
    assert_eq!(
        rejection.message,
        "models bert-large may hold 30000 MiB of GPU memory in sum, and this run alone takes at least 40000 MiB"
    );
    world.submit(for_model("bert-base", 40_000));
    let whole = WorkloadSpec {
        model: Some("bert-base".to_owned()),
        ..gpus(2)
    };
    let rejection = world.reject(submit(whole.clone()));
    assert!(
        rejection.message.ends_with("takes at least 163840 MiB"),
        "{rejection:?}"
    );
    assert_eq!(
        rejection.hint.as_deref(),
        Some("request fewer GPUs, or less memory per GPU: --gpu-memory 50000M")
    );
    world.submit(WorkloadSpec {
        gpu_memory_mib: Some(50_000),
        ..whole
    });
}

#[test]
fn lowered_cap_counts_active_runs_without_stopping_them() {
    let mut world = capped("4xA100-80G", &[]);
    let first = world.submit(for_model("bert", 10_000));
    let second = world.submit(for_model("bert", 10_000));
    assert_eq!(world.plan_and_place(), [first, second]);
    world.set_policy(|policy| {
        policy
            .gpu_memory_cap_sums_mib
            .insert("bert".to_owned(), 15_000);
    });
    assert_eq!(world.state.gpu_memory_held_mib("bert"), 20_000);
    let third = world.submit(for_model("bert", 5_000));
    world.end(first, 0, EndKind::Exited { code: 0 });
    assert_eq!(world.plan_and_place(), [third]);
    for (pattern, cap) in [("not a name", 1), ("bert", 0)] {
        let mut policy = world.state.policy().clone();
        policy
            .gpu_memory_cap_sums_mib
            .insert(pattern.to_owned(), cap);
        let rejection = world.reject(Command::SetPolicy(commands::SetPolicy {
            policy: Box::new(policy),
        }));
        assert!(
            rejection.message.ends_with(" MiB in total"),
            "{rejection:?}"
        );
    }
}

#[test]
fn total_gpu_memory_cap_counts_runs_in_all_pools() {
    let mut world = capped("1xA100-80G", &[("*", 15_000)]);
    world.join(describe("node-2", "gold", "1xH100-80G"));
    let first = world.submit(for_model("bert", 10_000));
    let second = world.submit(WorkloadSpec {
        pool: Some(pool_name("gold")),
        ..for_model("gpt", 10_000)
    });
    assert_eq!(world.plan_and_place(), [first]);
    world.end(first, 0, EndKind::Exited { code: 0 });
    assert_eq!(world.plan_and_place(), [second]);
}
