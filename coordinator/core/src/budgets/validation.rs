//! Budget validation, rejections and warnings.

use super::types::{
    Budget, BudgetMeter, BudgetPeriod, BudgetScope, charge_micro, format_amount, format_money,
};
use coordinator_admission::quotas::Tenant;
use coordinator_admission::{Rejection, RejectionKind};
use platform_spec::{Policy, TenantName, Zone, is_name};
use std::collections::BTreeMap;

/// Largest allowed budget: one billion in the platform's currency.
const MAX_AMOUNT_MICRO: u64 = 1_000_000_000_000_000;
const MAX_TAG_VALUE_BYTES: usize = 128;

pub fn check(budget: &Budget, tenants: &BTreeMap<TenantName, Tenant>) -> Result<(), Rejection> {
    let name = &budget.name;
    if !is_name(name) {
        return Err(
            Rejection::invalid(format!("budget name {name:?} is not valid")).allowed(
                "1 to 63 lower-case letters, digits, '-', '_' or '.', beginning with a letter or digit",
            ),
        );
    }
    match &budget.scope {
        BudgetScope::Tenant(tenant) | BudgetScope::User { tenant, .. } => {
            if !tenants.contains_key(tenant) {
                return Err(Rejection::new(
                    RejectionKind::NotFound,
                    format!("tenant {:?} does not exist", tenant.as_str()),
                )
                .allowed(coordinator_admission::list(
                    tenants.keys().map(TenantName::as_str),
                ))
                .hint("see the tenants with: platform tenants list"));
            }
        }
        BudgetScope::Tag { key, value } => check_tag(key, value)?,
        BudgetScope::Token(_) => {}
    }
    if !(1..=MAX_AMOUNT_MICRO).contains(&budget.amount_micro) {
        return Err(Rejection::invalid(format!(
            "an amount of {} millionths is out of range",
            budget.amount_micro
        ))
        .allowed("more than 0 and at most 1000000000")
        .hint("to block a tenant entirely, set its GPU limit: platform quotas set"));
    }
    if !(1..=100).contains(&budget.warn_at_percent) {
        return Err(Rejection::invalid(format!(
            "warning threshold {} % is out of range",
            budget.warn_at_percent
        ))
        .allowed("1 to 100"));
    }
    if budget.stop_production && !budget.stop {
        return Err(
            Rejection::invalid("a budget that stops production must also block new runs")
                .hint("set `stop` together with `stop_production`"),
        );
    }
    Ok(())
}

pub(super) fn check_tag(key: &str, value: &str) -> Result<(), Rejection> {
    if !is_name(key)
        || value.is_empty()
        || value.len() > MAX_TAG_VALUE_BYTES
        || value.chars().any(char::is_control)
    {
        return Err(
                    Rejection::invalid(format!("tag {key}={value:?} is not valid")).allowed(format!(
                        "a cost tag's key, and a value of 1 to {MAX_TAG_VALUE_BYTES} bytes without control characters"
                    )),
                );
    }
    Ok(())
}

pub fn describe_period(budget: &Budget, meter: &BudgetMeter, zone: &Zone) -> String {
    match budget.period {
        BudgetPeriod::Once => format!("since {}", zone.text(meter.period_start_us)),
        period => format!(
            "in the {} from {}",
            period.as_str(),
            zone.text(meter.period_start_us)
        ),
    }
}

/// Describes a budget's spending: `83 % is spent, 4150.00 of 5000.00 EUR, in ...`.
pub fn describe_spending(
    budget: &Budget,
    meter: &BudgetMeter,
    now_us: u64,
    policy: &Policy,
) -> String {
    let spent = meter.spent(now_us);
    let percent = (spent / (budget.amount_charge() / 100).max(1)).min(99_999);
    format!(
        "{percent} % is spent, {} of {}, {}",
        format_amount(charge_micro(spent)),
        format_money(budget.amount_micro, &policy.currency),
        describe_period(budget, meter, &policy.time_zone)
    )
}

/// Builds the rejection for a run that an exhausted budget blocks.
pub fn rejection(budget: &Budget, meter: &BudgetMeter, now_us: u64, policy: &Policy) -> Rejection {
    let name = &budget.name;
    let rejection = Rejection::refused(format!(
        "budget {name} of {} stops new runs: {}",
        budget.scope,
        describe_spending(budget, meter, now_us, policy)
    ));
    let raise = format!(
        "raise the budget: platform budgets set {name} --amount N; see its spending: platform budgets show {name}"
    );
    match meter.period_end_us {
        Some(end_us) => rejection
            .allowed(format!("new runs from {}", policy.time_zone.text(end_us)))
            .hint(format!(
                "wait for the next {}, or {raise}",
                budget.period.as_str()
            )),
        None if budget.scope.is_token() => {
            rejection
                .allowed("no new runs with this token")
                .hint(format!(
                    "ask the token's owner for a new one, or an administrator to {raise}"
                ))
        }
        None => rejection
            .allowed("no new runs under this budget")
            .hint(raise),
    }
}

/// Builds the warning shown at submission once a budget has passed its warning threshold.
pub fn warning(budget: &Budget, meter: &BudgetMeter, now_us: u64, policy: &Policy) -> String {
    let until = match meter.reached_at_us(budget.amount_charge()) {
        _ if meter.reached => String::new(),
        Some(at_us) if meter.period_end_us.is_none_or(|end_us| at_us <= end_us) => {
            format!(
                "; at this rate it runs out on {}",
                policy.time_zone.text(at_us)
            )
        }
        _ => String::new(),
    };
    format!(
        "budget {} of {}: {}{until}",
        budget.name,
        budget.scope,
        describe_spending(budget, meter, now_us, policy)
    )
}
