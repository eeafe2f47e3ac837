//! Revokes all of a user's access in one Raft log entry, and reports what an administrator must still review.

use super::tokens::{administers, view};
use crate::server::{ApiError, App, Call, IdempotencyKey, Identity};
use axum::Json;
use axum::extract::{Path, Query};
use coordinator_admission::Rejection;
use coordinator_core::access::Token;
use coordinator_core::commands::{Command, RevokeAccess};
use coordinator_core::state::State;
use platform_proto::http::{AccessRevoked, TokenView};
use platform_spec::{Role, TenantName, UserName, tenant_of, without_tenant};
use schemars::JsonSchema;
use serde::Deserialize;
use std::collections::BTreeSet;

/// Options for revoking a user's access.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AccessQuery {
    /// Tenant of the user. Required if several tenants have a user of this name.
    tenant: Option<String>,
    /// Only return what would be revoked.
    #[serde(default)]
    dry_run: bool,
}

/// DELETE /v1/people/{user}/access. Revokes all of a user's access and pauses their schedules.
pub async fn revoke(
    Call { app, identity }: Call,
    Path(user): Path<String>,
    Query(query): Query<AccessQuery>,
    key: IdempotencyKey,
) -> Result<Json<AccessRevoked>, ApiError> {
    identity.require(Role::TenantAdmin)?;
    let user = UserName::new(&user)?;
    let (command, report) = app.driver.read(|state| {
        let tenant = find_tenant(state, &identity, &user, query.tenant.as_deref())?;
        let command = RevokeAccess { user, tenant };
        authorize(state, &identity, &command)?;
        let report = report(&app, state, &identity, &command, query.dry_run);
        Ok::<_, ApiError>((command, report))
    })?;
    if !query.dry_run {
        app.propose(&identity, key.validate()?, Command::RevokeAccess(command))
            .await?;
    }
    Ok(Json(report))
}

/// Finds the user's tenant among those the caller administers. Fails if several match.
fn find_tenant(
    state: &State,
    identity: &Identity,
    user: &UserName,
    requested: Option<&str>,
) -> Result<TenantName, ApiError> {
    let mut tenants: BTreeSet<&str> = match state.account(user) {
        Ok(account) => BTreeSet::from([account.tenant.as_str()]),
        Err(_) => state
            .tokens_of(user)
            .map(|token| token.tenant.as_str())
            .collect(),
    };
    let granted = state
        .granted_memberships()
        .filter(|(member, _)| *member == user);
    let further: Vec<&TenantName> = granted.map(|(_, tenant)| tenant).collect();
    tenants.extend(further.iter().map(|tenant| tenant.as_str()));
    tenants.retain(|tenant| {
        identity.may_see_named(tenant) && requested.is_none_or(|requested| requested == *tenant)
    });

    // Removal from the home tenant ends a membership too, but not the tokens that others created in that tenant.
    for tenant in further {
        let has_home = state
            .home_tenant(user, tenant)
            .is_some_and(|home| tenants.contains(home.as_str()));
        let mut tokens = state
            .tokens_of(user)
            .filter(|token| token.tenant == *tenant && !token.revoked);
        if has_home
            && tokens.all(|token| {
                token
                    .granted_by()
                    .is_some_and(|grantor| grantor.user == *user)
            })
        {
            tenants.remove(tenant.as_str());
        }
    }

    match Vec::from_iter(tenants).as_slice() {
        [tenant] => Ok(TenantName::new(tenant)?),
        [] => {
            let scope = requested.unwrap_or("your tenants");
            Err(
                ApiError::not_found(format!("no user {user} was found in {scope}"))
                    .hint("see the users with: platform tokens list"),
            )
        }
        several => Err(
            ApiError::invalid(format!("several tenants have a user named {user}"))
                .allowed(several.join(", "))
                .hint("choose one with --tenant"),
        ),
    }
}

fn authorize(state: &State, identity: &Identity, command: &RevokeAccess) -> Result<(), ApiError> {
    let (user, now_us) = (&command.user, coordinator_driver::now_us());
    let tokens = state.tokens_of(user).filter(|token| !token.revoked);
    let tokens: Vec<&Token> = tokens
        .filter(|token| command.applies_to(state, user, &token.tenant))
        .collect();
    let roles = tokens.iter().map(|token| token.role);
    for role in roles.chain(state.role_of(user, &command.tenant, now_us)) {
        identity.require(role)?;
    }
    if command.tokens(state, now_us).contains(&identity.token) {
        return Err(
            Rejection::refused(format!("removing {user} would end your own access"))
                .hint("ask another administrator")
                .into(),
        );
    }
    if let Some(local) = tokens.iter().find(|token| token.expires_us.is_none()) {
        return Err(Rejection::refused(format!(
            "cannot remove {user}: they hold the coordinator's own token, which is recreated on restart"
        ))
        .hint(format!(
            "first close their account on the coordinator's machine, then: platform tokens revoke {}",
            local.id
        ))
        .into());
    }
    Ok(())
}

fn report(
    app: &App,
    state: &State,
    identity: &Identity,
    command: &RevokeAccess,
    dry_run: bool,
) -> AccessRevoked {
    let (RevokeAccess { user, tenant }, now_us) = (command, coordinator_driver::now_us());
    let ids = command.tokens(state, now_us);
    let visible = state
        .tokens()
        .values()
        .filter(|token| administers(identity, token));
    let (revoked, mut remaining): (Vec<&Token>, Vec<&Token>) =
        visible.partition(|token| ids.contains(&token.id));
    let is_target_user = |actor: &str| {
        without_tenant(actor).strip_prefix("user:") == Some(user.as_str())
            && tenant_of(actor).is_none_or(|tenant| command.applies_to(state, user, &tenant))
    };
    remaining.retain(|token| token.is_active(now_us));
    let open_invitations = remaining
        .iter()
        .filter(|token| token.role == Role::Invitation && token.tenant == *tenant)
        .map(|token| view(app, state, token))
        .collect();
    remaining.retain(|token| token.created_by.as_deref().is_some_and(is_target_user));
    let runs = state.live().iter().filter_map(|id| state.runs().get(id));
    let runs = runs.filter(|run| {
        identity.may_see(&run.tenant)
            && run.spec.launch.workspace.is_none()
            && command.applies_to(state, &run.user, run.submitter_tenant())
    });
    AccessRevoked {
        user: user.to_string(),
        tenant: tenant.to_string(),
        remains_in: state
            .home_tenant(user, tenant)
            .filter(|home| {
                state.account(user).is_err() && state.role_of(user, home, now_us).is_some()
            })
            .map(ToString::to_string),
        tokens: revoked
            .into_iter()
            .map(|token| TokenView {
                revoked: !dry_run,
                ..view(app, state, token)
            })
            .collect(),
        schedules: command
            .schedules(state)
            .iter()
            .map(ToString::to_string)
            .collect(),
        remaining_tokens: remaining
            .into_iter()
            .map(|token| view(app, state, token))
            .collect(),
        open_invitations,
        remaining_runs: runs.map(|run| run.id.to_string()).collect(),
        single_sign_on: state.account(user).is_ok(),
        dry_run,
    }
}
