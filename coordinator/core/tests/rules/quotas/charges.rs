//! What a run counts and costs: GPU memory shares, attached models, CPUs and memory, and the low-priority discount.

use coordinator_core::budgets::{Budget, BudgetPeriod, BudgetScope, charge_micro};
use coordinator_core::commands::{self, Command};
use coordinator_core::runs::EndKind;
use coordinator_fixtures::*;
use platform_spec::datasets::{DataInput, DataVersion};
use platform_spec::{
    HOUR_US, HostResource, LedgerRow, Precedence, QUOTAS_LEVEL, RunId, Serving, ServingRole,
    TenantName, WorkloadSpec,
};

fn upgrade(world: &mut World) {
    world.accept(Command::AdoptRules(commands::AdoptRules {
        level: QUOTAS_LEVEL,
    }));
}

fn cluster(nodes: &[(&str, &str)]) -> World {
    let mut world = World::with_nodes(nodes);
    upgrade(&mut world);
    world
}

fn fraction(milli: u32, gib: u64) -> WorkloadSpec {
    WorkloadSpec {
        gpu_memory_mib: Some(gib * 1024),
        ..share(milli)
    }
}

fn held(world: &World, run: RunId) -> u64 {
    world.attempt(run).held_milli()
}

fn set_limit(world: &mut World, milli: u64) {
    let mut change = quota("default", 0, None, None);
    change.gpu_milli = Some(milli);
    change.limit_milli = Some(milli);
    world.accept(Command::SetQuota(change));
}

#[test]
fn larger_share_is_held_and_readmission_changes_nothing() {
    for (milli, gib, expected) in [(50, 75, 937), (500, 40, 500), (500, 1, 500)] {
        let mut world = cluster(&[("a", "1xA100-80G")]);
        let run = world.submit(fraction(milli, gib));
        world.plan_and_place();
        assert_eq!(held(&world, run), expected);

        let again = world.submit((*world.run(run).spec).clone());
        assert_eq!(world.run(again).spec, world.run(run).spec);
    }
}

#[test]
fn memory_share_counts_towards_the_limit() {
    let mut world = cluster(&[("a", "8xA100-80G")]);
    set_limit(&mut world, 1000);
    world.submit_array("0-7", fraction(100, 70));
    assert_eq!(world.plan_and_place().len(), 1);

    set_limit(&mut world, 500);
    let message = world.reject(submit(fraction(100, 70))).message;
    assert!(
        message.contains("counted and charged as 0.875"),
        "{message}"
    );
}

#[test]
fn share_follows_the_gpu_in_mixed_and_fallback_pools() {
    for small_pool in ["default", "small"] {
        let mut world = cluster(&[("a", "1xA100-80G")]);
        world.join(describe("t", small_pool, "1xT4-16G"));
        let mut spec = fraction(100, 14);
        if small_pool != "default" {
            spec.fallback_pools.push(pool_name(small_pool));
        }
        world.submit_array("0-7", spec);

        let placed = world.plan_and_place();
        let mut shares: Vec<u64> = placed.iter().map(|run| held(&world, *run)).collect();
        shares.sort_unstable();
        assert_eq!(shares, [175, 175, 175, 175, 175, 875]);
    }
}

#[test]
fn run_avoids_gpus_on_which_it_would_exceed_the_limit() {
    let mut world = cluster(&[("a", "1xA100-80G"), ("t", "1xT4-16G")]);
    set_limit(&mut world, 500);
    let [first, second] = [(); 2].map(|()| world.submit(fraction(100, 14)));
    assert!(
        world
            .try_place(placement(first, 1, &[("t", &[0])]))
            .is_err()
    );
    world.place_on(first, &[("a", &[0])]);

    set_limit(&mut world, 2000);
    world.place_on(second, &[("t", &[0])]);
    assert_eq!([held(&world, first), held(&world, second)], [175, 875]);
}

#[test]
fn share_is_counted_on_nodes_that_join_later() {
    let mut world = cluster(&[]);
    let spec = WorkloadSpec {
        precedes_nodes: true,
        ..fraction(100, 14)
    };
    let nodes = [
        ("m", "1xA100-40G", 350),
        ("t", "1xT4-16G", 875),
        ("a", "1xA100-80G", 175),
    ];
    let runs = nodes.map(|_| world.submit(spec.clone()));

    for (run, (node, devices, expected)) in runs.into_iter().zip(nodes) {
        world.join(describe(node, "default", devices));
        world.place_on(run, &[(node, &[0])]);
        assert_eq!(held(&world, run), expected);
    }
}

#[test]
fn replacement_keeps_its_admitted_share_on_a_smaller_gpu() {
    let mut world = cluster(&[("a", "1xA100-80G")]);
    let run = world.submit(fraction(100, 14));
    let mut spec = (*world.run(run).spec).clone();
    spec.serving = Some(Serving {
        version: 1,
        part: ServingRole::Replica,
        precedence: Some(Precedence::Recovery),
    });

    let demand = spec.demand();
    assert_eq!(
        (demand.allocatable_memory(16_384), demand.share_on(16_384)),
        (16_384, 175)
    );
}

#[test]
fn upgrade_recounts_waiting_runs_but_not_running_attempts() {
    let mut world = World::with_nodes(&[("a", "2xA100-80G")]);
    let running = world.submit(fraction(50, 60));
    world.plan_and_place();
    let waiting = world.submit(fraction(50, 60));

    upgrade(&mut world);
    world.plan_and_place();
    assert_eq!([held(&world, running), held(&world, waiting)], [50, 750]);
    world.end(running, 0, EndKind::Exited { code: 0 });
    assert_eq!(world.ledger()[0].share_milli, 50);
}

fn attach(source: &str, mut spec: WorkloadSpec) -> WorkloadSpec {
    let input = DataInput {
        source: source.to_owned(),
        version: Some(DataVersion {
            sha256: "a".repeat(64),
            files: 1,
            size_bytes: 1,
        }),
    };
    spec.launch.data.insert("w".to_owned(), input);
    spec
}

fn capped_cluster() -> World {
    let mut world = cluster(&[("a", "8xA100-80G")]);
    world.set_policy(|policy| {
        policy
            .gpu_memory_caps_mib
            .insert("twice".to_owned(), 10_240);
        policy
            .gpu_memory_cap_sums_mib
            .insert("tw*".to_owned(), 15_000);
    });
    world
}

#[test]
fn caps_apply_to_every_attached_model() {
    let mut world = capped_cluster();
    for source in ["model:twice", "model:twice@3", "hf://acme/Twice"] {
        let message = world
            .reject(submit(attach(source, fraction(900, 70))))
            .message;
        assert!(message.contains("at most 10240 MiB"), "{message}");
        let message = world.reject(submit(attach(source, gpus(2)))).message;
        assert!(
            message.contains("15000 MiB of GPU memory in sum"),
            "{message}"
        );

        let run = world.submit(attach(source, gpus(1)));
        assert_eq!(world.run(run).spec.gpu_memory_mib, Some(10_240));
    }
    world.submit(attach("hf://datasets/twice/text", gpus(2)));
}

#[test]
fn registration_above_a_cap_is_reported() {
    for (spec, model, reports) in [
        (gpus(1), "twice", 1),
        (gpus(1), "twin", 1),
        (fraction(100, 10), "twice", 0),
    ] {
        let mut world = capped_cluster();
        let run = world.submit(spec);
        world.plan_and_place();
        world.accept(Command::NumberModel(commands::NumberModel {
            model: model.parse().unwrap(),
            tenant: TenantName::default_tenant(),
            run: run.to_string(),
            last_known: 0,
        }));

        assert_eq!(world.run(run).warnings.len(), reports);
        assert_eq!(
            world
                .audit()
                .iter()
                .filter(|entry| entry.action == "model.over-cap")
                .count(),
            reports
        );
    }
}

#[test]
fn low_priority_discount_needs_a_preemptible_run() {
    let mut world = World::with_nodes(&[("a", "4xA100-80G")]);
    let low = |preemptible| WorkloadSpec {
        priority: -50,
        priority_class: Some("low".to_owned()),
        preemptible,
        ..gpus(1)
    };
    let earlier = world.submit(low(false));
    upgrade(&mut world);
    let runs = [earlier, world.submit(low(true)), world.submit(low(false))];
    world.plan_and_place();
    world.set_policy(|policy| policy.finance.discounts = [("priority:low".to_owned(), 50)].into());

    let prices = runs.map(|run| world.attempt(run).members[0].devices[0].price_now_micro());
    assert_eq!(prices, [1_250_000, 1_250_000, 2_500_000]);
}

fn set_budget(world: &mut World, name: &str) {
    let budget = Box::new(Budget {
        name: name.to_owned(),
        scope: BudgetScope::Tenant(TenantName::default_tenant()),
        amount_micro: 50_000,
        period: BudgetPeriod::Month,
        warn_at_percent: 80,
        stop: true,
        stop_production: false,
        created_us: 0,
    });
    world.accept(Command::SetBudget(commands::SetBudget { budget }));
}

#[test]
fn cpus_and_memory_are_charged_only_while_they_have_a_price() {
    let mut world = cluster(&[("a", "1xA100-80G")]);
    set_budget(&mut world, "before");
    let spec = WorkloadSpec {
        cpu_milli: Some(2000),
        memory_mib: Some(4096),
        ..gpus(0)
    };
    let run = world.submit(spec.clone());
    world.plan_and_place();
    let waiting = world.submit(spec.clone());

    world.now_us += HOUR_US;
    world.set_policy(|policy| {
        let prices = [(HostResource::Cpu, 40_000), (HostResource::Memory, 5_000)];
        policy
            .gpu_hour_price_micro
            .extend(prices.map(|(resource, price)| (resource.sku().to_owned(), price)));
    });
    world.now_us += HOUR_US;
    world.reject(submit(spec));
    let free = world.submit(gpus(0));
    assert_eq!(world.plan_and_place(), [free]);

    world.set_policy(|policy| policy.gpu_hour_price_micro.clear());
    assert_eq!(world.plan_and_place(), [waiting]);
    world.now_us += HOUR_US;
    world.end(run, 0, EndKind::Exited { code: 0 });
    set_budget(&mut world, "after");

    let rows = world.ledger();
    assert_eq!(rows.iter().map(LedgerRow::cost_micro).sum::<u64>(), 100_000);
    assert_eq!(rows.iter().map(LedgerRow::gpu_milli_us).sum::<u128>(), 0);
    for account in world.state.budgets() {
        assert_eq!(charge_micro(account.meter.spent(world.now_us)), 100_000);
    }
}
