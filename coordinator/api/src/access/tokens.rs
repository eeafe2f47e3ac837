//! Creates, lists, renews and revokes access tokens.

use crate::server::{ApiError, App, Call, IdempotencyKey, Identity};
use axum::Json;
use axum::extract::Path;
use coordinator_core::access::{Grantor, Token};
use coordinator_core::budgets::charge_micro;
use coordinator_core::commands::{self, Command};
use coordinator_core::state::State;
use coordinator_services::credentials::secrets::{hash_secret, token_id, token_secret};
use platform_proto::http::{
    TokenBudget, TokenCreated, TokenList, TokenRenewal, TokenRequest, TokenView, Whoami,
};
use platform_spec::{DEPLOYMENTS_LEVEL, INTEGRITY_LEVEL, Role, TenantName, UserName};

const DEFAULT_TTL_MS: u64 = 90 * 24 * 3_600 * 1000;
/// Maximum token lifetime. Platform administrators are exempt.
const MAX_TTL_MS: u64 = 365 * 24 * 3_600 * 1000;

pub fn view(app: &App, state: &State, token: &Token) -> TokenView {
    let now_us = coordinator_driver::now_us();
    let creator = token.created_by.as_deref();
    TokenView {
        id: token.id.clone(),
        user: token.user.to_string(),
        tenant: token.tenant.to_string(),
        role: token.role.as_str().to_owned(),
        created_us: token.created_us,
        expires_us: token.expires_us,
        revoked: token.revoked,
        owner: creator.map(|actor| actor.trim_start_matches("user:").to_owned()),
        last_used_us: app.token_uses.last_us(state, &token.id),
        delegated: token.granted_by().is_some(),
        suspended: token.is_active(now_us) && !state.is_valid(token, now_us),
        dependents: Vec::new(),
        actions: Vec::new(),
        budget: state.token_budget(&token.id).map(|account| TokenBudget {
            amount_micro: account.budget.amount_micro,
            spent_micro: charge_micro(account.meter.spent(now_us)),
            currency: state.policy().currency.clone(),
        }),
        max_gpu_milli: state.token_gpu_limit_milli(&token.id),
    }
}

/// The role that a caller needs to create or manage a token with this role.
fn required_role(role: Role) -> Role {
    match role {
        Role::Invitation => Role::TenantAdmin,
        Role::Auditor | Role::Agent | Role::Gateway | Role::Provisioner => Role::PlatformAdmin,
        role => role,
    }
}

/// Whether the caller administers the token's tenant, with at least the token's rights.
pub fn administers(identity: &Identity, token: &Token) -> bool {
    let needed = required_role(token.role).max(Role::TenantAdmin);
    identity.role.includes(needed) && identity.may_see(&token.tenant)
}

/// Whether the token is the caller's own, or is a delegated token whose access depends on the caller's.
fn is_own(state: &State, identity: &Identity, token: &Token) -> bool {
    let mut grantors = state.token_chain(token).filter_map(Token::granted_by);
    token.role.is_user_role() && identity.owns(&token.user, &token.tenant)
        || grantors.any(|grantor| identity.owns(&grantor.user, &grantor.tenant))
}

/// Returns the hash of the caller's token if that token is delegated, that is, depends on its creator's access.
fn delegated_hash(state: &State, identity: &Identity) -> Option<String> {
    let (hash, token) = state.token_entry(&identity.token).ok()?;
    token.grantor.is_some().then(|| hash.clone())
}

/// Rejects run tokens: a run's code must not gain access that outlives the run.
fn reject_run_token(identity: &Identity) -> Result<(), ApiError> {
    match identity.run() {
        Some(run) => Err(ApiError::forbidden(format!(
            "the token of {run} cannot create or renew tokens"
        ))
        .hint("create the token outside the run, and pass it as a secret")),
        None => Ok(()),
    }
}

fn expiry_us(identity: &Identity, ttl_ms: Option<u64>) -> Result<u64, ApiError> {
    let ttl_ms = ttl_ms.unwrap_or(DEFAULT_TTL_MS);
    if identity.role != Role::PlatformAdmin && !(1..=MAX_TTL_MS).contains(&ttl_ms) {
        return Err(ApiError::invalid(format!(
            "token lifetime of {} s is out of range",
            ttl_ms / 1000
        ))
        .allowed("1 s to 365 d"));
    }
    Ok(coordinator_driver::now_us().saturating_add(ttl_ms.saturating_mul(1000)))
}

/// Returns the record that ties a new token to the caller's access, or `None` if the token is independent.
fn grantor(app: &App, identity: &Identity, new: &NewToken) -> Option<Box<Grantor>> {
    let is_delegated = match new.role {
        // Record an invitation's grantor only after all coordinators are upgraded. `created_by` is the fallback.
        Role::Invitation => app.supports(INTEGRITY_LEVEL),
        _ => !matches!(identity.role, Role::PlatformAdmin | Role::Invitation),
    };
    let as_administrator =
        identity.role.includes(Role::TenantAdmin) && !identity.owns(&new.user, &new.tenant);
    is_delegated.then(|| {
        Box::new(Grantor {
            user: identity.user.clone(),
            tenant: identity.tenant.clone(),
            role: if as_administrator {
                Role::TenantAdmin
            } else {
                required_role(new.role)
            },
            parent: app.driver.read(|state| delegated_hash(state, identity)),
        })
    })
}

/// GET /v1/tokens. Lists the access tokens that the caller owns or administers, newest first.
pub async fn tokens(Call { app, identity }: Call) -> Json<TokenList> {
    let mut tokens: Vec<TokenView> = app.driver.read(|state| {
        let caller = delegated_hash(state, &identity);
        state
            .tokens()
            .iter()
            .filter(|(_, token)| administers(&identity, token) || is_own(state, &identity, token))
            .map(|(hash, token)| TokenView {
                actions: actions(state, &identity, caller.as_deref(), hash, token),
                ..view(&app, state, token)
            })
            .collect()
    });
    tokens.sort_by(|a, b| {
        b.created_us
            .cmp(&a.created_us)
            .then_with(|| a.id.cmp(&b.id))
    });
    Json(TokenList { tokens })
}

/// Lists what the caller can do with a token. `caller` is their [`delegated_hash`].
fn actions(
    state: &State,
    identity: &Identity,
    caller: Option<&str>,
    hash: &str,
    token: &Token,
) -> Vec<String> {
    if token.revoked {
        return Vec::new();
    }
    let is_session = state
        .account(&token.user)
        .is_ok_and(|account| account.sessions.contains_key(hash));
    let is_renewable = token.expires_us.is_some() && token.role != Role::Invitation && !is_session;
    let is_limited = !state.limits_of_token(&identity.token).is_empty();
    let renew =
        (is_renewable && !is_limited && may_renew(identity, caller, token)).then_some("renew");
    let revoke = may_revoke(state, identity, caller, token).then_some("revoke");
    renew.into_iter().chain(revoke).map(str::to_owned).collect()
}

/// POST /v1/tokens. Creates an access token with at most the caller's rights.
pub async fn create_token(
    Call { app, identity }: Call,
    Json(request): Json<TokenRequest>,
) -> Result<Json<TokenCreated>, ApiError> {
    reject_run_token(&identity)?;
    let role = Role::parse(&request.role).ok_or_else(|| {
        ApiError::invalid(format!("unknown role {:?}", request.role)).allowed(
            "viewer, member, tenant-admin, platform-admin, auditor, agent, gateway, provisioner",
        )
    })?;
    let tenant = TenantName::new(&request.tenant)?;
    identity.require(required_role(role))?;
    if !identity.may_see(&tenant) {
        return Err(ApiError::forbidden(format!(
            "{} cannot create tokens in tenant {tenant}",
            identity.user
        ))
        .allowed("your own tenant; for a tenant-admin, also the tenants below it")
        .hint(format!("use --tenant {}", identity.tenant)));
    }
    let user = UserName::new(&request.user)?;
    let new = NewToken {
        user,
        tenant,
        role,
        ttl_ms: request.ttl_ms,
    };
    issue(&app, &identity, new, |hash, token| {
        let create = commands::CreateToken { hash, token };
        if request.budget_micro.is_none() && request.max_gpu_milli.is_none() {
            return Command::CreateToken(create);
        }

        Command::CreateLimitedToken(commands::CreateLimitedToken {
            create: Box::new(create),
            budget_micro: request.budget_micro,
            max_gpu_milli: request.max_gpu_milli,
        })
    })
    .await
}

pub struct NewToken {
    pub user: UserName,
    pub tenant: TenantName,
    pub role: Role,
    /// Token lifetime. Defaults to 90 days.
    pub ttl_ms: Option<u64>,
}

/// Creates a token, passing only the hash of its secret to `command`. The request has no idempotency key: the secret is
/// never stored, so a retry could not return it.
pub async fn issue(
    app: &App,
    identity: &Identity,
    new: NewToken,
    command: impl FnOnce(String, Token) -> Command,
) -> Result<Json<TokenCreated>, ApiError> {
    let id = token_id()?;
    let token = Token {
        id: id.clone(),
        grantor: grantor(app, identity, &new),
        user: new.user,
        tenant: new.tenant,
        role: new.role,
        created_us: 0,
        expires_us: Some(expiry_us(identity, new.ttl_ms)?),
        revoked: false,
        // Set this field only once all coordinators are upgraded: older versions cannot read it from the log.
        created_by: app.supports(DEPLOYMENTS_LEVEL).then(|| identity.actor()),
    };
    let secret = token_secret()?;
    let command = command(hash_secret(&secret), token);
    app.propose(identity, None, command).await?;
    let token = find_token(app, &id)?;
    Ok(Json(TokenCreated { token, secret }))
}

pub fn find_token(app: &App, id: &str) -> Result<TokenView, ApiError> {
    app.driver
        .read(|state| Ok(view(app, state, state.token(id)?)))
}

/// Whether the caller may renew `token`. Users may not extend their own access, even through a delegated token.
fn may_renew(identity: &Identity, caller: Option<&str>, token: &Token) -> bool {
    let is_grantor = token.grantor.as_ref().is_some_and(|grantor| {
        identity.owns(&grantor.user, &grantor.tenant)
            && identity.role.includes(grantor.role)
            && grantor.parent.as_deref() == caller
    });
    let is_for_another = caller.is_none() && token.user != identity.user;
    identity.role == Role::PlatformAdmin
        || is_grantor
        || is_for_another && administers(identity, token)
}

/// POST /v1/tokens/{token}/renew. Extends the lifetime of an access token.
pub async fn renew_token(
    Call { app, identity }: Call,
    Path(id): Path<String>,
    key: IdempotencyKey,
    Json(request): Json<TokenRenewal>,
) -> Result<Json<TokenView>, ApiError> {
    reject_run_token(&identity)?;
    if !app.driver.read(|state| {
        state.token(&id).map(|token| {
            may_renew(
                &identity,
                delegated_hash(state, &identity).as_deref(),
                token,
            )
        })
    })? {
        return Err(ApiError::forbidden(format!("{} cannot renew {id}", identity.user))
            .allowed("tokens that you created; a tenant-admin can also renew tokens of the tenant's other users")
            .hint(format!("ask an administrator to run: platform tokens renew {id}")));
    }
    let expires_us = expiry_us(&identity, request.ttl_ms)?;
    let command = Command::RenewToken(commands::RenewToken {
        id: id.clone(),
        expires_us,
    });
    app.propose(&identity, key.validate()?, command).await?;
    Ok(Json(find_token(&app, &id)?))
}

/// Whether the caller may revoke `token`. A delegated token may revoke only itself and tokens derived from it, so that
/// a program cannot lock out its owner.
fn may_revoke(state: &State, identity: &Identity, caller: Option<&str>, token: &Token) -> bool {
    let is_holder = match caller {
        Some(_) => state.token_chain(token).any(|one| one.id == identity.token),
        None => is_own(state, identity, token),
    };
    is_holder || administers(identity, token)
}

/// DELETE /v1/tokens/{token}. Revokes an access token and the tokens that depend on it.
pub async fn revoke_token(
    Call { app, identity }: Call,
    Path(id): Path<String>,
    key: IdempotencyKey,
) -> Result<Json<TokenView>, ApiError> {
    let dependents = preview_revocation(&app, &identity, &id)?.dependents;
    let command = Command::RevokeToken(commands::RevokeToken { id: id.clone() });
    app.propose(&identity, key.validate()?, command).await?;
    Ok(Json(TokenView {
        dependents,
        ..find_token(&app, &id)?
    }))
}

/// GET /v1/tokens/{token}. Previews a revocation. This is not a dry-run DELETE, which older coordinators would execute.
pub async fn show_token(
    Call { app, identity }: Call,
    Path(id): Path<String>,
) -> Result<Json<TokenView>, ApiError> {
    preview_revocation(&app, &identity, &id).map(Json)
}

/// Checks that the caller may revoke a token, and returns it with the tokens that depend on it.
fn preview_revocation(app: &App, identity: &Identity, id: &str) -> Result<TokenView, ApiError> {
    app.driver.read(|state| {
        let token = state.token(id)?;
        let caller = delegated_hash(state, identity);
        if !may_revoke(state, identity, caller.as_deref(), token) {
            return Err(
                ApiError::forbidden(format!("{} cannot manage {id}", identity.user)).allowed(
                    "your own tokens; a tenant-admin can also manage tokens of the tenant's users",
                ),
            );
        }
        let mut dependents =
            state.tokens_revoked_with(&token.user, coordinator_driver::now_us(), &|one| {
                one.id == id
            });
        dependents.retain(|one| one != id);
        Ok(TokenView {
            dependents,
            ..view(app, state, token)
        })
    })
}

/// GET /v1/whoami. Returns the caller's user name, tenant and role.
pub async fn whoami(Call { app, identity }: Call) -> Json<Whoami> {
    let (simulated, currency) = app.driver.read(|state| {
        (
            state
                .nodes()
                .values()
                .any(coordinator_core::nodes::Node::is_simulated),
            state.policy().currency.clone(),
        )
    });
    let tenants = identity.visible_tenants().filter(|all| all.len() > 1);
    Json(Whoami {
        memberships: identity.membership_views(),
        user: identity.user.to_string(),
        tenant: identity.tenant.to_string(),
        role: identity.role.as_str().to_owned(),
        token: identity.token,
        server_version: env!("CARGO_PKG_VERSION").to_owned(),
        simulated,
        currency,
        tenants: tenants.map(|all| all.iter().map(ToString::to_string).collect()),
        sample_data: app.driver.read(|state| state.is_sample_data),
    })
}
