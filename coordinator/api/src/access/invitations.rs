//! Invitations: a tenant administrator shares a link, which each new user exchanges for a personal access token.

use super::tokens::{NewToken, issue, whoami};
use crate::server::auth::identify;
use crate::server::{ApiError, App, Call};
use axum::Json;
use axum::extract::State;
use coordinator_core::commands::{AcceptInvitation, Command, CreateToken, NoteLogin};
use platform_proto::http::{InvitationAnswer, InvitationRequest, TokenCreated, Whoami};
use platform_spec::{INVITATIONS_LEVEL, Role, TenantName, UserName};

const DEFAULT_TTL_MS: u64 = 7 * 24 * 3_600 * 1000;
const MAX_TTL_MS: u64 = 90 * 24 * 3_600 * 1000;
/// Placeholder user name for invitation tokens.
const INVITATION_USER: &str = "invitation";

/// POST /v1/invitations. Creates an invitation with which people can join a tenant as members.
pub async fn create(
    Call { app, identity }: Call,
    Json(request): Json<InvitationRequest>,
) -> Result<Json<TokenCreated>, ApiError> {
    identity.require(Role::TenantAdmin)?;
    let tenant = match &request.tenant {
        Some(tenant) => TenantName::new(tenant)?,
        None => identity.tenant.clone(),
    };
    if !identity.may_see(&tenant) {
        return Err(ApiError::forbidden(format!(
            "{} is not an administrator of tenant {tenant}",
            identity.user
        ))
        .allowed("your own tenant and the tenants below it"));
    }
    let ttl_ms = request.ttl_ms.unwrap_or(DEFAULT_TTL_MS);
    if !(1..=MAX_TTL_MS).contains(&ttl_ms) {
        return Err(ApiError::invalid(format!(
            "invitation lifetime of {} s is out of range",
            ttl_ms / 1000
        ))
        .allowed("1 s to 90 d"));
    }
    let new = NewToken {
        user: UserName::new(INVITATION_USER)?,
        tenant,
        role: Role::Invitation,
        ttl_ms: Some(ttl_ms),
    };
    issue(&app, &identity, new, |hash, token| {
        Command::CreateToken(CreateToken { hash, token })
    })
    .await
}

/// POST /v1/invitations/accept. Exchanges an invitation for a personal access token.
pub async fn accept(
    State(app): State<App>,
    Json(request): Json<InvitationAnswer>,
) -> Result<Json<TokenCreated>, ApiError> {
    let invitation = identify(&app, &request.invitation, coordinator_driver::now_us());
    let invitation = invitation
        .filter(|identity| identity.role == Role::Invitation)
        .ok_or_else(|| {
            ApiError::not_found("the invitation is unknown, expired or revoked")
                .hint("ask your team for a new invitation: platform invite")
        })?;
    let new = NewToken {
        user: UserName::new(&request.user)?,
        tenant: invitation.tenant.clone(),
        role: Role::Member,
        ttl_ms: None,
    };
    issue(&app, &invitation, new, |hash, token| {
        Command::AcceptInvitation(AcceptInvitation {
            invitation: invitation.token.clone(),
            hash,
            token,
        })
    })
    .await
}

/// POST /v1/login. Records a login in the audit log and returns the authenticated user.
pub async fn login(Call { app, identity }: Call) -> Result<Json<Whoami>, ApiError> {
    // During a rolling upgrade, logins are not recorded until all coordinators support the command.
    if app.supports(INVITATIONS_LEVEL) {
        let user = identity.user.clone();
        let command = Command::NoteLogin(NoteLogin { user });
        app.propose(&identity, None, command).await?;
    }
    Ok(whoami(Call { app, identity }).await)
}
