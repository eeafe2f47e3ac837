//! Budgets: spend tracking, warnings, blocking and period rollover.

use coordinator_core::budgets::{Budget, BudgetPeriod, BudgetScope};
use coordinator_core::commands::{self, Command, ParentChange};
use coordinator_core::placement::Preemption;
use coordinator_core::runs::EndKind;
use coordinator_core::state::Event;
use coordinator_fixtures::*;
use coordinator_scheduler::explain::{WaitKind, explain};
use platform_spec::{Date, HOUR_US, RunId, ScheduledPrice, TenantName, WorkloadSpec};

/// Builds a monthly budget for the default tenant worth `count` A100-80G hours at 2.50 each.
fn hours(count: u64) -> Budget {
    Budget {
        name: "all".to_owned(),
        scope: BudgetScope::Tenant(TenantName::default_tenant()),
        amount_micro: count * 2_500_000,
        period: BudgetPeriod::Month,
        warn_at_percent: 50,
        stop: true,
        stop_production: false,
        created_us: 0,
    }
}

fn tag_budget(name: &str, value: &str, count: u64) -> Budget {
    Budget {
        name: name.to_owned(),
        scope: BudgetScope::Tag {
            key: "team".to_owned(),
            value: value.to_owned(),
        },
        ..hours(count)
    }
}

fn set(world: &mut World, budget: Budget) {
    world.accept(Command::SetBudget(commands::SetBudget {
        budget: Box::new(budget),
    }));
}

fn spent_micro(world: &World, name: &str) -> u64 {
    let account = world.state.budget(name).expect("budget exists");
    account
        .meter
        .forecast(&account.budget, world.now_us)
        .spent_micro
}

/// Returns the action and subject of each budget audit entry, in order.
fn audited(world: &World) -> Vec<(String, String)> {
    world
        .audit()
        .into_iter()
        .filter(|entry| entry.actor == "budgets")
        .map(|entry| (entry.action, entry.subject))
        .collect()
}

fn advance(world: &mut World, us: u64) {
    world.now_us += us;
    world.accept(Command::Tick);
}

#[test]
fn exhausted_budget_blocks_new_runs_until_next_period() {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G")]);
    set(&mut world, hours(2));
    let running = world.submit(gpus(1));
    world.plan_and_place();
    let queued = world.submit(gpus(2));
    world.now_us += 2 * HOUR_US - 1;
    world.submit(share(500));
    advance(&mut world, 1);
    assert_eq!(spent_micro(&world, "all"), 5_000_000);

    let rejection = world.reject(submit(gpus(1)));
    assert_eq!(
        rejection.message,
        "budget all of tenant default stops new runs: 100 % is spent, 5.00 of 5.00 USD, in the month from 1970-01-01 UTC"
    );
    assert_eq!(
        rejection.allowed.as_deref(),
        Some("new runs from 1970-02-01 UTC")
    );
    let cpu_only = world.submit(gpus(0));
    assert_eq!(
        world.plan_and_place(),
        [cpu_only],
        "CPU-only runs still start"
    );
    world.end(running, 0, EndKind::Exited { code: 0 });
    assert_eq!(world.plan_and_place(), [], "still blocked by the budget");
    let error = world
        .try_place(placement(queued, 1, &[("node-1", &[0, 1])]))
        .expect_err("budget is exhausted");
    assert!(error.starts_with("budget all of tenant default stops new runs"));
    let waiting = explain(&world.state, world.run(queued));
    assert_eq!(waiting.tier, WaitKind::OverBudget);
    assert_eq!(waiting.tier.as_str(), "over-budget");

    world.now_us = Date {
        year: 1970,
        month: 2,
        day: 1,
    }
    .start_us();
    assert!(world.state.has_due_cost_event(world.now_us));
    world.accept(Command::Tick);
    assert_eq!(spent_micro(&world, "all"), 0);
    assert_eq!(world.plan_and_place().len(), 1, "new period unblocks runs");
}

#[test]
fn crossing_budget_threshold_warns_submitters_and_is_audited_once_per_period() {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G")]);
    set(
        &mut world,
        Budget {
            stop: false,
            period: BudgetPeriod::Week,
            ..hours(4)
        },
    );
    let warnings = |world: &mut World| match world.accept(submit(gpus(1))).as_slice() {
        [Event::RunQueued { warnings, .. }] => warnings.clone(),
        events => panic!("{events:#?}"),
    };
    assert_eq!(warnings(&mut world), Vec::<String>::new());
    world.plan_and_place();
    advance(&mut world, 2 * HOUR_US);
    let warn = ("budget.warn".to_owned(), "all".to_owned());
    let reached = ("budget.reached".to_owned(), "all".to_owned());
    assert_eq!(audited(&world), std::slice::from_ref(&warn));
    assert_eq!(
        warnings(&mut world),
        [
            "budget all of tenant default: 50 % is spent, 5.00 of 10.00 USD, in the week from 1970-01-01 UTC; at this rate it runs out on 1970-01-01 04:00 UTC"
        ]
    );
    advance(&mut world, HOUR_US);
    advance(&mut world, HOUR_US);
    assert_eq!(audited(&world), [warn.clone(), reached.clone()]);
    assert_eq!(
        warnings(&mut world).len(),
        1,
        "should warn without blocking"
    );
    // After an outage spanning two periods, only the current period's threshold crossings are audited.
    advance(&mut world, 14 * 24 * HOUR_US);
    assert_eq!(
        audited(&world),
        [warn.clone(), reached.clone(), warn, reached]
    );
}

#[test]
fn run_is_charged_to_budgets_of_its_tag_and_ancestor_tenants() {
    let mut world = World::with_nodes(&[("node-1", "4xA100-80G")]);
    for tenant in ["lab", "nlp"] {
        world.tenant(tenant);
    }
    world.accept(Command::SetTenant(commands::SetTenant {
        tenant: tenant_name("nlp"),
        parent: ParentChange::Under(tenant_name("lab")),
        weight: None,
    }));
    let tenant_budget = |name: &str, tenant: &str| Budget {
        name: name.to_owned(),
        scope: BudgetScope::Tenant(tenant_name(tenant)),
        ..hours(100)
    };
    for budget in [
        tenant_budget("lab", "lab"),
        tenant_budget("nlp", "nlp"),
        tag_budget("tag-a", "a", 1),
        tag_budget("tag-b", "b", 100),
    ] {
        set(&mut world, budget);
    }
    let tagged = |value: &str| WorkloadSpec {
        tags: [("team".to_owned(), value.to_owned())].into(),
        ..gpus(1)
    };
    world.submit_for("nlp", tagged("a"));
    world.submit_for("lab", tagged("b"));
    assert_eq!(world.plan_and_place().len(), 2);
    let (late, free) = (
        world.submit_for("nlp", tagged("a")),
        world.submit_for("nlp", tagged("b")),
    );
    advance(&mut world, HOUR_US);
    let spent = |world: &World, name: &str| spent_micro(world, name) / 2_500_000;
    let all = |world: &World| ["lab", "nlp", "tag-a", "tag-b"].map(|name| spent(world, name));
    assert_eq!(all(&world), [2, 1, 1, 1]);
    assert_eq!(
        world.plan_and_place(),
        [free],
        "an exhausted tag budget should block only runs with that tag"
    );
    assert_eq!(
        explain(&world.state, world.run(late)).tier,
        WaitKind::OverBudget
    );
    // A tenant's spend moves with it to its new parent.
    world.accept(Command::SetTenant(commands::SetTenant {
        tenant: tenant_name("nlp"),
        parent: ParentChange::Top,
        weight: None,
    }));
    assert_eq!(all(&world), [1, 1, 1, 1]);
    advance(&mut world, HOUR_US);
    assert_eq!(all(&world), [2, 3, 2, 3]);
}

#[test]
fn new_budget_includes_earlier_spend_in_period() {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G")]);
    let first = world.submit(gpus(2));
    world.plan_and_place();
    world.now_us += HOUR_US;
    world.end(first, 0, EndKind::Exited { code: 0 });
    world.submit(gpus(1));
    world.plan_and_place();
    world.now_us += HOUR_US;
    let queued = world.submit(gpus(2));
    let preview = world.state.preview_budget(&hours(3)).expect("valid budget");
    assert_eq!(world.state.runs_blocked_by(&preview), [queued]);
    let larger = world.state.preview_budget(&hours(4)).expect("valid budget");
    assert_eq!(world.state.runs_blocked_by(&larger), Vec::<RunId>::new());
    set(&mut world, hours(3));
    assert_eq!(spent_micro(&world, "all"), 7_500_000);
    assert_eq!(audited(&world).len(), 2, "both thresholds are crossed");
    set(&mut world, hours(4));
    assert_eq!(audited(&world).len(), 2, "a crossing is audited only once");
    assert!(
        !world
            .state
            .is_budget_blocked(&TenantName::default_tenant(), &gpus(1))
    );
    advance(&mut world, HOUR_US);
    assert_eq!(audited(&world).len(), 3, "the larger amount is reached");
    let once = Budget {
        name: "once".to_owned(),
        period: BudgetPeriod::Once,
        ..hours(100)
    };
    set(&mut world, once.clone());
    advance(&mut world, HOUR_US);
    set(
        &mut world,
        Budget {
            amount_micro: 5,
            ..once
        },
    );
    assert_eq!(
        spent_micro(&world, "once"),
        2_500_000,
        "spend counts from the budget's creation"
    );
    world.accept(Command::RemoveBudget(commands::RemoveBudget {
        name: "all".to_owned(),
    }));
    world.accept(Command::RemoveBudget(commands::RemoveBudget {
        name: "once".to_owned(),
    }));
    world.submit(gpus(1));
}

#[test]
fn scheduled_price_affects_spend_from_its_start_time() {
    let mut world = World::with_nodes(&[("node-1", "A100-80G")]);
    set(&mut world, hours(100));
    world.submit(gpus(1));
    world.plan_and_place();
    let from_us = world.now_us + HOUR_US;
    world.set_policy(|policy| {
        policy.scheduled_prices.push(ScheduledPrice {
            from_us,
            gpu_model: "A100-80G".to_owned(),
            price_per_gpu_hour_micro: 5_000_000,
        });
    });
    // The tick arrives late, as after a coordinator outage.
    advance(&mut world, 3 * HOUR_US);
    assert_eq!(spent_micro(&world, "all"), 2_500_000 + 2 * 5_000_000);
}

#[test]
fn over_budget_run_does_not_preempt() {
    let mut world = World::with_nodes(&[("node-1", "A100-80G")]);
    world.quota("nlp", 1, None, None);
    let borrower = world.submit_for("guests", gpus(1));
    world.plan_and_place();
    world.submit_for("nlp", gpus(1));
    world.now_us += HOUR_US;
    set(
        &mut world,
        Budget {
            scope: BudgetScope::Tag {
                key: "team".to_owned(),
                value: "nlp".to_owned(),
            },
            amount_micro: 1,
            ..hours(1)
        },
    );
    let plan = coordinator_scheduler::plan(&world.state, world.now_us);
    assert!(plan.is_empty(), "{plan:#?}");
    let events = world.apply(Command::Preempt(commands::Preempt {
        preemptions: vec![Preemption {
            run: borrower,
            attempt: 1,
            claimant: RunId(2),
            moves_to: None,
        }],
    }));
    assert!(
        matches!(events.as_slice(), [Event::PreemptionRefused { reason, .. }] if reason.starts_with("budget all")),
        "{events:#?}"
    );
}

#[test]
fn rejects_invalid_budgets() {
    let mut world = World::new();
    let tag = |key: &str, value: &str| BudgetScope::Tag {
        key: key.to_owned(),
        value: value.to_owned(),
    };
    for (budget, message) in [
        (
            Budget {
                name: "Not A Name".to_owned(),
                ..hours(1)
            },
            "budget name \"Not A Name\" is not valid",
        ),
        (
            Budget {
                stop: false,
                stop_production: true,
                ..hours(1)
            },
            "a budget that stops production must also block new runs",
        ),
        (hours(0), "an amount of 0 millionths is out of range"),
        (
            Budget {
                amount_micro: u64::MAX,
                ..hours(1)
            },
            "an amount of 18446744073709551615 millionths is out of range",
        ),
        (
            Budget {
                warn_at_percent: 101,
                ..hours(1)
            },
            "warning threshold 101 % is out of range",
        ),
        (
            Budget {
                scope: BudgetScope::Tenant(tenant_name("nobody")),
                ..hours(1)
            },
            "tenant \"nobody\" does not exist",
        ),
        (
            Budget {
                scope: tag("project", ""),
                ..hours(1)
            },
            "tag project=\"\" is not valid",
        ),
    ] {
        let rejection = world.reject(Command::SetBudget(commands::SetBudget {
            budget: Box::new(budget),
        }));
        assert_eq!(rejection.message, message);
    }
    let rejection = world.reject(Command::RemoveBudget(commands::RemoveBudget {
        name: "none".to_owned(),
    }));
    assert_eq!(rejection.message, "budget \"none\" does not exist");
}

#[test]
fn advancing_budget_period_to_largest_timestamp_does_not_loop_forever() {
    let mut world = World::with_nodes(&[("node-1", "A100-80G")]);
    set(
        &mut world,
        Budget {
            period: BudgetPeriod::Week,
            ..hours(1)
        },
    );
    world.submit(gpus(1));
    world.plan_and_place();
    world.now_us = u64::MAX;
    world.accept(Command::Tick);
    assert!(!world.state.has_due_cost_event(u64::MAX));
}
