//! Access tokens: who has them, and new ones, whose secret is shown once.

use super::App;
use super::auth::{Call, Identity};
use super::error::ApiError;
use super::idempotency::IdempotencyKey;
use crate::secrets::{hash_secret, token_id, token_secret};
use axum::Json;
use axum::extract::Path;
use coordinator_core::model::{DEPLOYMENTS_LEVEL, Role, TenantName, Token, UserName};
use coordinator_core::state::{Command, State, commands};
use platform_proto::http::{TokenCreated, TokenList, TokenRequest, TokenView};

/// How long access tokens hold unless somebody says otherwise.
const DEFAULT_TTL_MS: u64 = 90 * 24 * 3_600 * 1000;

fn view(app: &App, state: &State, token: &Token) -> TokenView {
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
    }
}

/// GET /v1/tokens. Platform administrators see all tokens, others their own.
pub async fn tokens(Call { app, identity }: Call) -> Json<TokenList> {
    let all = identity.role.includes(Role::PlatformAdmin);
    let mut tokens: Vec<TokenView> = app.driver.read(|state| {
        state
            .tokens()
            .values()
            .filter(|token| all || identity.owns(&token.user, &token.tenant))
            .map(|token| view(&app, state, token))
            .collect()
    });
    tokens.sort_by(|a, b| {
        b.created_us
            .cmp(&a.created_us)
            .then_with(|| a.id.cmp(&b.id))
    });
    Json(TokenList { tokens })
}

/// POST /v1/tokens.
pub async fn create_token(
    Call { app, identity }: Call,
    Json(request): Json<TokenRequest>,
) -> Result<Json<TokenCreated>, ApiError> {
    identity.require(Role::PlatformAdmin)?;
    let role = Role::parse(&request.role).ok_or_else(|| {
        ApiError::invalid(format!("role {:?} is not known", request.role))
            .allowed("viewer, member, tenant-admin, platform-admin, agent, gateway")
    })?;
    let tenant = TenantName::new(&request.tenant)?;
    let user = UserName::new(&request.user)?;
    let new = New {
        user,
        tenant,
        role,
        ttl_ms: request.ttl_ms,
    };
    issue(&app, &identity, new, |hash, token| {
        Command::CreateToken(commands::CreateToken { hash, token })
    })
    .await
}

/// What a new token is for.
pub struct New {
    /// Who it speaks for.
    pub user: UserName,
    /// Tenant whose quota it uses.
    pub tenant: TenantName,
    /// What it may do.
    pub role: Role,
    /// How long it holds. Absent: 90 days.
    pub ttl_ms: Option<u64>,
}

/// Makes a token by a command that takes its hash. Only this response has the secret. There is no idempotency key, because
/// a repeated request could not return the secret again.
pub async fn issue(
    app: &App,
    identity: &Identity,
    new: New,
    command: impl FnOnce(String, Token) -> Command,
) -> Result<Json<TokenCreated>, ApiError> {
    let ttl_ms = new.ttl_ms.unwrap_or(DEFAULT_TTL_MS);
    let id = token_id()?;
    let token = Token {
        id: id.clone(),
        user: new.user,
        tenant: new.tenant,
        role: new.role,
        created_us: 0,
        expires_us: Some(crate::now_us().saturating_add(ttl_ms.saturating_mul(1000))),
        revoked: false,
        // Coordinators of older versions cannot read this field from the log.
        created_by: app.supports(DEPLOYMENTS_LEVEL).then(|| identity.actor()),
    };
    let secret = token_secret()?;
    let command = command(hash_secret(&secret), token);
    app.propose(identity, None, command).await?;
    let token = find_token(app, &id)?;
    Ok(Json(TokenCreated { token, secret }))
}

/// The token with this id.
pub fn find_token(app: &App, id: &str) -> Result<TokenView, ApiError> {
    app.driver.read(|state| {
        state
            .tokens()
            .values()
            .find(|token| token.id == id)
            .map(|token| view(app, state, token))
            .ok_or_else(|| {
                ApiError::not_found(format!("token {id:?} does not exist"))
                    .hint("see the tokens with: platform tokens list")
            })
    })
}

/// DELETE /v1/tokens/{token}. Users revoke their own tokens, platform administrators any.
pub async fn revoke_token(
    Call { app, identity }: Call,
    Path(id): Path<String>,
    key: IdempotencyKey,
) -> Result<Json<TokenView>, ApiError> {
    let token = find_token(&app, &id)?;
    if (token.user.as_str(), token.tenant.as_str())
        != (identity.user.as_str(), identity.tenant.as_str())
    {
        identity.require(Role::PlatformAdmin)?;
    }
    app.propose(
        &identity,
        key.checked()?,
        Command::RevokeToken(commands::RevokeToken { id: id.clone() }),
    )
    .await?;
    Ok(Json(find_token(&app, &id)?))
}
