//! Converts budgets between their HTTP and stored forms.

use crate::server::ApiError;
use coordinator_core::budgets::{Budget, BudgetAccount, BudgetPeriod, BudgetScope};
use coordinator_core::state::State;
use platform_proto::http::{BudgetRequest, BudgetTag, BudgetView};
use platform_spec::TenantName;

pub fn budget_from_http(
    state: &State,
    name: &str,
    request: BudgetRequest,
) -> Result<Budget, ApiError> {
    let scope = match (request.tenant, request.tag) {
        (Some(tenant), None) => BudgetScope::Tenant(TenantName::new(&tenant)?),
        (None, Some(tag)) => BudgetScope::Tag {
            key: tag.key,
            value: tag.value,
        },
        _ => {
            return Err(ApiError::invalid(
                "a budget needs either a tenant or a cost tag, but not both",
            ));
        }
    };
    let period = BudgetPeriod::parse(&request.period).ok_or_else(|| {
        ApiError::invalid(format!("unknown period {:?}", request.period))
            .allowed("week, month, quarter, once")
    })?;

    // Older clients omit the setting, and must not reset it when they change the amount.
    let stops_production_now = state
        .budget(name)
        .is_ok_and(|account| account.budget.stop_production);
    Ok(Budget {
        name: name.to_owned(),
        scope,
        amount_micro: request.amount_micro,
        period,
        warn_at_percent: request.warn_at_percent,
        stop: request.stop,
        stop_production: request
            .stop_production
            .unwrap_or(request.stop && stops_production_now),
        created_us: 0,
    })
}

/// Builds a budget's HTTP view as of `now_us`.
pub fn budget_view(account: &BudgetAccount, currency: &str, now_us: u64) -> BudgetView {
    let BudgetAccount { budget, meter, .. } = account;
    let status = meter.forecast(budget, now_us);
    let (tenant, tag) = match &budget.scope {
        BudgetScope::Tenant(tenant) => (Some(tenant.to_string()), None),
        BudgetScope::Tag { key, value } => (
            None,
            Some(BudgetTag {
                key: key.clone(),
                value: value.clone(),
            }),
        ),
    };
    // Report the budget's enforced status, which can lag: a spent budget is enforced from the next Raft log entry.
    let state = if meter.reached {
        if budget.stop { "stopped" } else { "spent" }
    } else if meter.warned {
        "warned"
    } else {
        "within"
    };
    BudgetView {
        name: budget.name.clone(),
        tenant,
        tag,
        amount_micro: budget.amount_micro,
        currency: currency.to_owned(),
        period: budget.period.as_str().to_owned(),
        warn_at_percent: budget.warn_at_percent,
        stop: budget.stop,
        stop_production: budget.stop_production,
        state: state.to_owned(),
        period_start_us: meter.period_start_us,
        period_end_us: meter.period_end_us,
        spent_micro: status.spent_micro,
        rate_micro_per_hour: status.rate_micro_per_hour,
        projected_micro: status.projected_micro,
        reached_us: status.reached_us,
        holds_back: Vec::new(),
        stops_deployments: Vec::new(),
    }
}
