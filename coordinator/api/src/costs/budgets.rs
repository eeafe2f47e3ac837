//! Budgets: list, show, set, remove.

use super::convert::{budget_from_http, budget_view};
use super::revisions::Precondition;
use crate::server::{ApiError, App, Call, IdempotencyKey, Identity};
use axum::Json;
use axum::extract::{Path, Query};
use coordinator_admission::quotas::tenant_and_ancestors;
use coordinator_core::budgets::{BudgetAccount, BudgetScope};
use coordinator_core::commands::{self, Command};
use coordinator_core::state::State as Replicated;
use platform_proto::http::{BudgetList, BudgetRequest, BudgetView};
use platform_spec::{Role, TenantName, UserName, WorkloadSpec};
use std::collections::BTreeSet;

/// Users may read the budgets that apply to them: their own, all cost tags', and their tenant's and its ancestors'.
/// Tenant administrators also see descendant tenants, and platform administrators see all.
fn may_see(state: &Replicated, identity: &Identity, account: &BudgetAccount) -> bool {
    match &account.budget.scope {
        _ if identity.role.includes(Role::Auditor) => true,
        BudgetScope::Tag { .. } => true,
        BudgetScope::User { tenant, user } => {
            let is_users_service = || {
                identity.tenant == *tenant
                    && state
                        .spender_of(&identity.user, &identity.token)
                        .is_some_and(|spender| spender.person == *user)
            };
            is_user_or_admin(identity, user, tenant) || is_users_service()
        }
        BudgetScope::Token(id) => state.token(id).is_ok_and(|token| {
            identity.owns(&token.user, &token.tenant)
                || is_user_or_admin(identity, state.person_of(token), &token.tenant)
        }),
        BudgetScope::Tenant(tenant) => {
            identity.may_see(tenant)
                || tenant_and_ancestors(state.tenants(), &identity.tenant)
                    .any(|ancestor| ancestor.name == *tenant)
        }
    }
}

fn is_user_or_admin(identity: &Identity, user: &UserName, tenant: &TenantName) -> bool {
    identity.owns(user, tenant)
        || (identity.role.includes(Role::TenantAdmin) && identity.may_see(tenant))
}

/// Returns the ids of the tokens that are active or have live runs. A CI system leaves many others behind.
fn tokens_in_use(state: &Replicated) -> BTreeSet<&String> {
    let now_us = coordinator_driver::now_us();
    let active = state
        .tokens()
        .values()
        .filter(|token| token.is_active(now_us))
        .map(|token| &token.id);
    let of_runs = state
        .live()
        .iter()
        .filter_map(|id| state.runs().get(id)?.spec.spender.as_ref())
        .flat_map(|spender| &spender.limited_tokens);
    active.chain(of_runs).collect()
}

pub fn view(state: &Replicated, account: &BudgetAccount) -> BudgetView {
    let now_us = coordinator_driver::now_us().max(state.time_us());
    budget_view(account, &state.policy().currency, now_us)
}

/// Also names the deployments that the budget stops. They may be any tenant's, so this is for platform administrators.
pub fn view_with_deployments(state: &Replicated, account: &BudgetAccount) -> BudgetView {
    let stopped = state.deployments_stopped_by(&account.budget);
    BudgetView {
        stops_deployments: stopped.iter().map(ToString::to_string).collect(),
        ..view(state, account)
    }
}

/// Returns the budgets that a run is charged to, limited to those the caller may see.
pub fn for_run(
    state: &Replicated,
    identity: &Identity,
    tenant: &TenantName,
    spec: &WorkloadSpec,
) -> Vec<BudgetView> {
    state
        .budgets_of(tenant, spec)
        .filter(|account| may_see(state, identity, account))
        .map(|account| view(state, account))
        .collect()
}

fn show(app: &App, identity: &Identity, name: &str) -> Result<Json<BudgetView>, ApiError> {
    app.driver.read(|state| {
        let account = state.budget(name)?;
        if !may_see(state, identity, account) {
            return Err(
                ApiError::not_found(format!("budget {name:?} does not exist"))
                    .hint("see the budgets with: platform budgets list"),
            );
        }
        Ok(Json(view(state, account)))
    })
}

/// GET /v1/budgets. Lists the spending budgets that the caller may see.
pub async fn list(Call { app, identity }: Call) -> Json<BudgetList> {
    Json(app.driver.read(|state| {
        let tokens = tokens_in_use(state);
        BudgetList {
            budgets: state
                .budgets()
                .filter(|account| {
                    !account.budget.scope.is_token() || tokens.contains(&account.budget.name)
                })
                .filter(|account| may_see(state, &identity, account))
                .map(|account| view(state, account))
                .collect(),
        }
    }))
}

/// PUT /v1/budgets/{budget}. Creates or replaces the spending budget of a tenant, cost tag or user.
pub async fn set(
    Call { app, identity }: Call,
    Path(name): Path<String>,
    Query(precondition): Query<Precondition>,
    key: IdempotencyKey,
    Json(request): Json<BudgetRequest>,
) -> Result<Json<BudgetView>, ApiError> {
    identity.require(Role::PlatformAdmin)?;
    let dry_run = request.dry_run;
    let budget = app
        .driver
        .read(|state| budget_from_http(state, &name, request))?;
    if dry_run {
        return app.driver.read(|state| {
            let account = state
                .preview_budget(&budget)?
                .with_thresholds_at(state.time_us());
            let blocked = state.runs_blocked_by(&account);
            Ok(Json(BudgetView {
                holds_back: blocked.iter().map(ToString::to_string).collect(),
                ..view_with_deployments(state, &account)
            }))
        });
    }
    let command = Command::SetBudget(commands::SetBudget {
        budget: Box::new(budget),
    });
    precondition.propose(&app, &identity, &key, command).await?;
    app.driver
        .read(|state| Ok(Json(view_with_deployments(state, state.budget(&name)?))))
}

/// DELETE /v1/budgets/{budget}. Removes a budget and returns it.
pub async fn remove(
    Call { app, identity }: Call,
    Path(name): Path<String>,
    Query(precondition): Query<Precondition>,
    key: IdempotencyKey,
) -> Result<Json<BudgetView>, ApiError> {
    identity.require(Role::PlatformAdmin)?;
    let removed = show(&app, &identity, &name)?;
    let command = Command::RemoveBudget(commands::RemoveBudget { name });
    precondition.propose(&app, &identity, &key, command).await?;
    Ok(removed)
}
