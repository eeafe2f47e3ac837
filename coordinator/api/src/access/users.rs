//! Lists who has access to each tenant. A user is whoever has a valid token, an SSO account or a membership.

use super::tokens::administers;
use crate::server::{App, Call, Identity};
use axum::Json;
use coordinator_core::access::Token;
use coordinator_core::state::State;
use platform_proto::http::{TenantUser, TenantUserList};
use platform_spec::{Role, TenantName, UserName};
use std::collections::{BTreeMap, BTreeSet};

/// GET /v1/users. Lists the users of the tenants that the caller may see.
pub async fn list(Call { app, identity }: Call) -> Json<TenantUserList> {
    let users = app.driver.read(|state| {
        let further: Vec<_> = state
            .accounts()
            .map(|account| (&account.user, state.further_roles_of_account(account)))
            .collect();
        let members: BTreeSet<(&TenantName, &UserName)> = further
            .iter()
            .flat_map(|(user, roles)| roles.keys().map(move |tenant| (tenant, *user)))
            .chain(
                state
                    .granted_memberships()
                    .map(|(user, tenant)| (tenant, user)),
            )
            .collect();

        let mut holders: BTreeMap<(&TenantName, &UserName), Vec<&Token>> = state
            .accounts()
            .map(|account| ((&account.tenant, &account.user), Vec::new()))
            .chain(members.iter().map(|member| (*member, Vec::new())))
            .collect();
        for token in state.tokens().values() {
            if token.role.is_user_role() && !token.revoked {
                holders
                    .entry((&token.tenant, &token.user))
                    .or_default()
                    .push(token);
            }
        }
        holders
            .into_iter()
            .filter(|((tenant, _), _)| identity.may_see(tenant))
            .filter_map(|(holder, tokens)| {
                view(
                    &app,
                    state,
                    &identity,
                    holder,
                    &tokens,
                    members.contains(&holder),
                )
            })
            .collect()
    });
    Json(TenantUserList { users })
}

/// Returns `None` if the user no longer has access.
fn view(
    app: &App,
    state: &State,
    identity: &Identity,
    (tenant, user): (&TenantName, &UserName),
    tokens: &[&Token],
    is_further_tenant: bool,
) -> Option<TenantUser> {
    let now_us = coordinator_driver::now_us();
    let account = state
        .account(user)
        .ok()
        .filter(|one| one.active && one.tenant == *tenant);
    let further_role = is_further_tenant
        .then(|| state.role_of(user, tenant, now_us))
        .flatten();
    let is_from_groups = is_further_tenant && state.account(user).is_ok();
    let valid = tokens.iter().filter(|token| state.is_valid(token, now_us));
    let role = valid
        .map(|token| token.role)
        .chain(account.map(|one| one.role))
        .chain(further_role)
        .max()?;
    Some(TenantUser {
        user: user.to_string(),
        tenant: tenant.to_string(),
        role: role.as_str().to_owned(),
        single_sign_on: account.is_some() || is_from_groups,
        service_of: tokens
            .iter()
            .find_map(|token| token.service_owner())
            .map(ToString::to_string),
        last_used_us: tokens
            .iter()
            .filter(|token| administers(identity, token))
            .filter_map(|token| app.token_uses.last_us(state, &token.id))
            .max(),
        // A token without expiry is the coordinator's own, which it recreates on restart.
        removable: identity.role.includes(Role::TenantAdmin)
            && identity.role.includes(role)
            && !is_from_groups
            && !identity.owns(user, tenant)
            && tokens
                .iter()
                .all(|token| administers(identity, token) && token.expires_us.is_some()),
    })
}
