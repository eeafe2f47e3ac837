//! Renders budgets with their spending and forecasts.

use cli_output::Paint;
use cli_output::amounts::{money, money_figure};
use cli_output::tables::{pairs, plain, ranked_table};
use platform_proto::http::BudgetView;
use platform_spec::Zone;

/// Returns the tenant, cost tag, user or token that the budget applies to.
fn scope(budget: &BudgetView) -> String {
    if let (Some(user), Some(tenant)) = (&budget.user, &budget.user_tenant) {
        return plain(&format!("{user}@{tenant}"));
    }

    match (&budget.tenant, &budget.tag) {
        (Some(tenant), _) => plain(tenant),
        (None, Some(tag)) => format!("{}={}", plain(&tag.key), plain(&tag.value)),
        (None, None) if budget.token.is_some() => "token".to_owned(),
        (None, None) => String::new(),
    }
}

fn percent(budget: &BudgetView) -> String {
    let percent = u128::from(budget.spent_micro) * 100 / u128::from(budget.amount_micro.max(1));
    format!("{percent} %")
}

fn reached(budget: &BudgetView, zone: &Zone) -> String {
    budget
        .reached_us
        .map_or_else(String::new, |at_us| zone.text(at_us))
}

/// Renders `platform budgets list`.
pub fn budgets(budgets: &[BudgetView], zone: &Zone, paint: Paint) -> String {
    let Some(first) = budgets.first() else {
        return "no budgets; create one with `platform budgets set`\n".to_owned();
    };
    let rows = budgets
        .iter()
        .map(|budget| {
            vec![
                plain(&budget.name),
                scope(budget),
                plain(&budget.period),
                money_figure(budget.amount_micro),
                money_figure(budget.spent_micro),
                percent(budget),
                money_figure(budget.rate_micro_per_hour),
                budget
                    .projected_micro
                    .map_or_else(|| "-".to_owned(), money_figure),
                reached(budget, zone),
                plain(&budget.state),
            ]
        })
        .collect();
    let mut text = ranked_table(
        &[
            ("budget", 0),
            ("scope", 6),
            ("period", 5),
            ("amount", 2),
            ("spent", 2),
            ("used", 3),
            ("per hour", 8),
            ("forecast", 4),
            ("reached on", 7),
            ("state", 1),
        ],
        rows,
        paint,
    );
    text.push_str(&format!(
        "amounts in {}; the forecast assumes that the current runs continue and no others start\n",
        plain(&first.currency)
    ));
    for budget in budgets.iter().filter(|budget| budget.stop_production) {
        text.push_str(&format!(
            "{} stops production while it is spent\n",
            plain(&budget.name)
        ));
    }
    text
}

/// Renders `platform budgets show`.
pub fn budget(budget: &BudgetView, zone: &Zone) -> String {
    let figure = |micro| money(micro, &budget.currency);
    let blocked = budget.holds_back.len();
    pairs(&[
        ("budget", plain(&budget.name)),
        (
            "scope",
            match budget.tenant {
                Some(_) => format!("tenant {} and the tenants below it", scope(budget)),
                None if budget.user.is_some() => format!("user {} and their tokens", scope(budget)),
                None if budget.token.is_some() => "every run submitted with this token".to_owned(),
                None => format!("every run with the tag {}", scope(budget)),
            },
        ),
        ("amount", figure(budget.amount_micro)),
        (
            "period",
            match budget.period_end_us {
                Some(end_us) => format!(
                    "{}, from {} until {}",
                    plain(&budget.period),
                    zone.text(budget.period_start_us),
                    zone.text(end_us)
                ),
                None => format!("once, from {}", zone.text(budget.period_start_us)),
            },
        ),
        (
            "spent",
            format!("{} ({})", figure(budget.spent_micro), percent(budget)),
        ),
        (
            "current rate",
            format!("{} an hour", figure(budget.rate_micro_per_hour)),
        ),
        (
            "forecast",
            budget.projected_micro.map(figure).unwrap_or_default(),
        ),
        ("reached on", reached(budget, zone)),
        ("warns", format!("at {} %", budget.warn_at_percent)),
        (
            "when spent",
            if budget.stop && budget.token.is_some() {
                let releases = if budget.stop_production {
                    "all"
                } else {
                    "staged"
                };
                format!("blocks new runs, and stops active runs and {releases} releases")
            } else if budget.stop_production {
                "blocks new runs, and stops the GPU replicas of deployments".to_owned()
            } else if budget.stop {
                "blocks new runs; active runs continue".to_owned()
            } else {
                "warns only; new runs still start".to_owned()
            },
        ),
        ("stops", plain(&budget.stops_deployments.join(", "))),
        ("state", plain(&budget.state)),
        (
            "blocked runs",
            if blocked == 0 {
                String::new()
            } else {
                const MAX_NAMES: usize = 10;
                let names: Vec<String> = budget
                    .holds_back
                    .iter()
                    .take(MAX_NAMES)
                    .map(|run| plain(run))
                    .collect();
                match blocked.saturating_sub(MAX_NAMES) {
                    0 => names.join(", "),
                    more => format!("{} and {more} more", names.join(", ")),
                }
            },
        ),
    ])
}

/// Renders the budgets that apply to a run, for the plan that `platform run` prints before submitting.
pub fn applicable_budgets(budgets: &[BudgetView]) -> String {
    let lines: Vec<String> = budgets
        .iter()
        .map(|budget| {
            format!(
                "{}: {} of {} spent {}",
                plain(&budget.name),
                money_figure(budget.spent_micro),
                money(budget.amount_micro, &budget.currency),
                match budget.period.as_str() {
                    "once" => "so far".to_owned(),
                    period => format!("this {}", plain(period)),
                }
            )
        })
        .collect();
    lines.join("\n")
}
