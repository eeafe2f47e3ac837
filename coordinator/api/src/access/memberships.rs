//! Adds a person without single sign-on to a further tenant.

use crate::server::{ApiError, Call, IdempotencyKey};
use axum::Json;
use axum::extract::Path;
use coordinator_core::commands::{Command, GrantMembership};
use coordinator_core::state::State;
use platform_proto::http::{MembershipRequest, MembershipView};
use platform_spec::{Role, TenantName, UserName};
use std::collections::BTreeSet;

/// PUT /v1/people/{user}/tenants/{tenant}. Only platform administrators may declare that two users are one person.
pub async fn grant(
    Call { app, identity }: Call,
    Path((user, tenant)): Path<(String, String)>,
    key: IdempotencyKey,
    Json(request): Json<MembershipRequest>,
) -> Result<Json<MembershipView>, ApiError> {
    identity.require(Role::PlatformAdmin)?;
    let user = UserName::new(&user)?;
    let tenant = TenantName::new(&tenant)?;
    let role = Role::parse(&request.role).ok_or_else(|| {
        ApiError::invalid(format!("unknown role {:?}", request.role))
            .allowed("viewer, member, tenant-admin")
    })?;
    let home = match &request.home {
        Some(home) => TenantName::new(home)?,
        None => app.driver.read(|state| find_home(state, &user, &tenant))?,
    };

    let view = MembershipView {
        user: user.to_string(),
        home: home.to_string(),
        tenant: tenant.to_string(),
        role: request.role,
        joins_existing_user: app
            .driver
            .read(|state| match state.home_tenant(&user, &tenant) {
                Some(previous) => *previous != home,
                None => state.tokens_of(&user).any(|token| token.tenant == tenant),
            }),
        dry_run: request.dry_run,
    };
    let grant = GrantMembership {
        user,
        home,
        tenant,
        role,
    };
    if request.dry_run {
        app.driver.read(|state| state.check_membership(&grant))?;
    } else {
        app.propose(&identity, key.validate()?, Command::GrantMembership(grant))
            .await?;
    }
    Ok(Json(view))
}

/// Finds the one tenant other than `target` that a user of this name logs in to.
fn find_home(state: &State, user: &UserName, target: &TenantName) -> Result<TenantName, ApiError> {
    let tokens = state.tokens_of(user).filter(|token| !token.revoked);
    let mut homes: BTreeSet<&str> = tokens.map(|token| token.tenant.as_str()).collect();
    homes.remove(target.as_str());
    for (_, further) in state
        .granted_memberships()
        .filter(|(member, _)| *member == user)
    {
        homes.remove(further.as_str());
    }

    match Vec::from_iter(homes).as_slice() {
        [home] => Ok(TenantName::new(home)?),
        [] => Err(ApiError::not_found(format!(
            "no user {user} logs in to a tenant other than {target}"
        ))
        .hint("see the users with: platform tokens list")),
        several => Err(
            ApiError::invalid(format!("several tenants have a user named {user}"))
                .allowed(several.join(", "))
                .hint("choose one with --home"),
        ),
    }
}
