//! Budget time zones, discounts and the finance history.

use coordinator_admission::discount_percent;
use coordinator_core::budgets::{Budget, BudgetPeriod, BudgetScope, charge_micro};
use coordinator_core::commands::{self, Command, ParentChange};
use coordinator_core::costs::FinanceHistory;
use coordinator_core::runs::EndKind;
use coordinator_fixtures::*;
use platform_spec::{
    DAY_US, HOUR_US, LedgerRow, PEOPLE_LEVEL, Policy, ScheduledPrice, TenantName, WorkloadSpec,
    Zone,
};

fn adopt(world: &mut World, level: u32) {
    world.accept(Command::AdoptRules(commands::AdoptRules { level }));
}

fn set_monthly_budget(world: &mut World) {
    let budget = Box::new(Budget {
        name: "all".to_owned(),
        scope: BudgetScope::Tenant(TenantName::default_tenant()),
        amount_micro: 1_000_000_000,
        period: BudgetPeriod::Month,
        warn_at_percent: 80,
        stop: false,
        stop_production: false,
        created_us: 0,
    });
    world.accept(Command::SetBudget(commands::SetBudget { budget }));
}

fn spent_micro(world: &World) -> u64 {
    charge_micro(world.state.budget("all").unwrap().meter.spent(world.now_us))
}

fn advance_hours(world: &mut World, hours: u64) {
    world.now_us += hours * HOUR_US;
    world.accept(Command::Tick);
}

#[test]
fn time_zone_change_shifts_and_recomputes_budget_period() {
    let mut world = World::with_nodes(&[("node-1", "1xA100-80G")]);
    adopt(&mut world, PEOPLE_LEVEL);
    world.now_us = 31 * DAY_US - 5 * HOUR_US;
    set_monthly_budget(&mut world);
    world.submit(gpus(1));
    world.plan_and_place();
    advance_hours(&mut world, 4);
    assert_eq!(spent_micro(&world), 10_000_000);
    world.set_policy(|policy| {
        policy.time_zone = Zone {
            name: "Far/East".to_owned(),
            offsets: vec![(0, 7_200), (40 * DAY_US, 10_800)],
        };
    });
    let meter = &world.state.budget("all").unwrap().meter;
    let february = (31 * DAY_US - 2 * HOUR_US, Some(59 * DAY_US - 3 * HOUR_US));
    assert_eq!((meter.period_start_us, meter.period_end_us), february);
    assert_eq!(spent_micro(&world), 2_500_000);
    assert_eq!(
        world.entries.last().unwrap().command.feature_level(),
        PEOPLE_LEVEL
    );
    assert_eq!(
        world.audit().pop().unwrap().detail,
        r#"{"time_zone.name":{"from":null,"to":"Far/East"},"time_zone_offsets":2}"#
    );
}

#[test]
fn largest_discount_applies_and_is_updated_when_tenant_changes_parent() {
    let mut world = World::with_nodes(&[("node-1", "1xA100-80G")]);
    world.tenant("research");
    set_monthly_budget(&mut world);
    world.set_policy(|policy| {
        policy.finance.discounts = [
            ("tenant:research".to_owned(), 50),
            ("tenant:default".to_owned(), 10),
        ]
        .into();
    });
    let run = world.submit(gpus(1));
    world.plan_and_place();
    advance_hours(&mut world, 1);
    world.accept(Command::SetTenant(commands::SetTenant {
        tenant: TenantName::default_tenant(),
        parent: ParentChange::Under(tenant_name("research")),
        weight: None,
    }));
    advance_hours(&mut world, 1);
    world.set_policy(|policy| policy.finance.discounts.clear());
    advance_hours(&mut world, 1);
    world.end(run, 0, EndKind::Exited { code: 0 });
    let costs: Vec<u64> = world.ledger().iter().map(LedgerRow::cost_micro).collect();
    assert_eq!(costs, [2_250_000, 1_250_000, 2_500_000]);
    assert_eq!(spent_micro(&world), 6_000_000);
}

#[test]
fn applies_priority_class_discount() {
    let mut policy = Policy::default();
    policy
        .finance
        .discounts
        .insert("priority:low".to_owned(), 40);
    let percents = ["low", "high"].map(|class| {
        let spec = WorkloadSpec {
            priority_class: Some(class.to_owned()),
            ..spec()
        };
        discount_percent(
            &policy,
            World::new().state.tenants(),
            &TenantName::default_tenant(),
            &spec,
        )
    });
    assert_eq!(percents, [40, 0]);
}

#[test]
fn rejects_invalid_finance_rules() {
    let mut world = World::new();
    for (finance, message) in [
        (
            r#"{"discounts": {"tag:team=nlp": 5}}"#,
            "cannot set a discount",
        ),
        (r#"{"discounts": {"priority:lwo": 5}}"#, "does not exist"),
        (r#"{"discounts": {"priority:low": 101}}"#, "out of range"),
        (r#"{"cost_centres": {"tenant:npl": "1"}}"#, "does not exist"),
        (
            r#"{"cost_centres": {"tag:team": "1"}}"#,
            "cannot set a cost centre",
        ),
        (
            r#"{"cost_centres": {"tenant:default": "(none)"}}"#,
            "is not valid",
        ),
        (r#"{"shared_cost": "even"}"#, "there is no cost centre"),
    ] {
        let policy = Box::new(Policy {
            finance: serde_json::from_str(finance).unwrap(),
            ..Policy::default()
        });
        let rejection = world.reject(Command::SetPolicy(commands::SetPolicy { policy }));
        assert!(
            rejection.message.contains(message),
            "{finance}: {rejection:?}"
        );
    }
}

#[test]
fn price_and_device_history_is_recorded_only_after_cluster_upgrade() {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G")]);
    adopt(&mut world, PEOPLE_LEVEL - 1);
    assert_eq!(world.state.finance_history(), &FinanceHistory::default());
    let start_us = world.now_us;
    adopt(&mut world, PEOPLE_LEVEL);
    advance_hours(&mut world, 1);
    world.set_policy(|policy| {
        policy.scheduled_prices.push(ScheduledPrice {
            from_us: start_us + 2 * HOUR_US,
            gpu_model: "A100-80G".to_owned(),
            price_per_gpu_hour_micro: 7,
        });
    });
    advance_hours(&mut world, 2);
    world.accept(Command::LoseNode(commands::LoseNode {
        node: node_name("node-1"),
        silent_since_us: None,
    }));
    advance_hours(&mut world, 1);
    world.join(describe("node-1", "default", "1xA100-80G"));

    let history = world.state.finance_history();
    let hour = |at_us: u64| (at_us - start_us) / HOUR_US;
    let prices = history
        .prices
        .iter()
        .map(|list| (hour(list.from_us), list.price_micro("A100-80G")));
    assert_eq!(prices.collect::<Vec<_>>(), [(0, 2_500_000), (2, 7)]);
    let devices = history.devices["node-1"]
        .iter()
        .map(|node| (hour(node.from_us), node.by_model.values().sum()));
    assert_eq!(
        devices.collect::<Vec<(u64, u32)>>(),
        [(0, 2), (3, 0), (4, 1)]
    );
}
