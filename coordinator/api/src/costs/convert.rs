//! Converts budgets between their HTTP and stored forms.

use crate::server::ApiError;
use coordinator_core::budgets::{Budget, BudgetAccount, BudgetPeriod, BudgetScope};
use coordinator_core::state::State;
use platform_proto::http::{BudgetRequest, BudgetTag, BudgetView};
use platform_spec::{TenantName, UserName};
use std::collections::BTreeSet;

fn requested_scope(
    state: &State,
    name: &str,
    request: &BudgetRequest,
) -> Result<BudgetScope, ApiError> {
    let tenant = request.tenant.as_deref().map(TenantName::new).transpose()?;
    let known = state.budget(name).ok().map(|account| &account.budget.scope);

    match (tenant, &request.tag, &request.user, known) {
        (Some(tenant), None, None, _) => Ok(BudgetScope::Tenant(tenant)),
        (None, Some(tag), None, _) => Ok(BudgetScope::Tag {
            key: tag.key.clone(),
            value: tag.value.clone(),
        }),
        (None, None, Some(name), Some(scope @ BudgetScope::User { user, .. }))
            if user.as_str() == name =>
        {
            Ok(scope.clone())
        }
        (tenant, None, Some(user), _) => user_scope(state, tenant, UserName::new(user)?),
        // Older clients cannot name these scopes when they change the amount.
        (None, None, None, Some(scope @ (BudgetScope::User { .. } | BudgetScope::Token(_)))) => {
            Ok(scope.clone())
        }
        _ => Err(ApiError::invalid("a budget needs exactly one scope")
            .allowed("a tenant, a cost tag, or a user with an optional tenant")),
    }
}

/// With an explicit tenant, the user need not have logged in yet.
fn user_scope(
    state: &State,
    tenant: Option<TenantName>,
    user: UserName,
) -> Result<BudgetScope, ApiError> {
    let tokens = || {
        state
            .tokens()
            .values()
            .filter(|token| token.user == user && token.role.is_user_role() && !token.revoked)
    };

    let mut tenants: BTreeSet<&TenantName> = tokens().map(|token| &token.tenant).collect();
    tenants.extend(state.account(&user).ok().map(|account| &account.tenant));
    let tenant = match (tenant, tenants.first()) {
        (Some(tenant), _) => tenant,
        (None, Some(only)) if tenants.len() == 1 => (*only).clone(),
        (None, Some(_)) => {
            return Err(
                ApiError::invalid(format!("several tenants have a user named {user}"))
                    .allowed(coordinator_admission::list(
                        tenants.iter().map(|tenant| tenant.as_str()),
                    ))
                    .hint("choose one with --tenant"),
            );
        }
        (None, None) => {
            return Err(
                ApiError::not_found(format!("no tenant has a user named {user}"))
                    .hint("for someone who has not logged in yet, add --tenant"),
            );
        }
    };

    let service_owner = tokens()
        .filter(|token| token.tenant == tenant)
        .map(|token| state.person_of(token))
        .find(|person| **person != user);
    if let Some(owner) = service_owner {
        return Err(ApiError::invalid(format!(
            "{user} is a service, and its runs count towards {owner}"
        ))
        .hint(format!(
            "use --user {owner}, or limit its token: platform tokens create --budget AMOUNT"
        )));
    }
    Ok(BudgetScope::User { tenant, user })
}

pub fn budget_from_http(
    state: &State,
    name: &str,
    request: BudgetRequest,
) -> Result<Budget, ApiError> {
    let scope = requested_scope(state, name, &request)?;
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
        BudgetScope::User { .. } | BudgetScope::Token(_) => (None, None),
    };
    let (user, user_tenant) = match &budget.scope {
        BudgetScope::User { tenant, user } => (Some(user.to_string()), Some(tenant.to_string())),
        _ => (None, None),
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
        user,
        user_tenant,
        token: budget.scope.is_token().then(|| budget.name.clone()),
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
