//! Gives an administrator token to an operator who can read a coordinator's data folder.

use super::members::authenticate_certificate;
use crate::access::tokens::find_token;
use crate::server::forwarding::check_sender_is_known;
use crate::server::{ApiError, App};
use axum::extract::{ConnectInfo, State};
use axum::http::HeaderMap;
use axum::{Extension, Json};
use coordinator_core::access::Token;
use coordinator_core::commands::{Command, CreateToken};
use coordinator_core::state::Event;
use coordinator_driver::{Caller, now_us};
use coordinator_services::credentials::secrets::{hash_secret, token_id};
use platform_proto::http::{AdminTokenRequest, TokenView};
use platform_spec::{Role, TenantName, UserName};
use platform_transport::Party;

/// A day is enough to repair SSO or to create a regular token.
const TTL_US: u64 = 24 * 3_600 * 1_000_000;

/// POST /v1/cluster/admin-token. Registers the token. Repeating the request returns the same token.
pub async fn create(
    State(app): State<App>,
    caller: Option<Extension<ConnectInfo<Caller>>>,
    headers: HeaderMap,
    Json(request): Json<AdminTokenRequest>,
) -> Result<Json<TokenView>, ApiError> {
    let actor = authenticate(&app, caller.as_deref(), &headers, &request)?;
    let hash = request.hash;
    if let Some(id) = app
        .driver
        .read(|state| Some(state.tokens().get(&hash)?.id.clone()))
    {
        return find_token(&app, &id).map(Json);
    }
    let id = token_id()?;
    let token = Token {
        id: id.clone(),
        user: UserName::new(&request.user)?,
        tenant: TenantName::default_tenant(),
        role: Role::PlatformAdmin,
        created_us: 0,
        expires_us: Some(now_us() + TTL_US),
        revoked: false,
        created_by: None,
        grantor: None,
    };
    let command = Command::CreateToken(CreateToken { hash, token });
    let applied = app.driver.propose(actor, None, command).await?;
    if let Some(Event::Rejected { refusal }) = applied.events.first() {
        return Err(refusal.clone().into());
    }
    tracing::warn!(
        token = id,
        "created an administrator token from a data folder"
    );
    find_token(&app, &id).map(Json)
}

/// Returns the actor for the audit log. A cluster requires a certificate, so that a removed coordinator is rejected.
fn authenticate(
    app: &App,
    caller: Option<&ConnectInfo<Caller>>,
    headers: &HeaderMap,
    request: &AdminTokenRequest,
) -> Result<String, ApiError> {
    if app.member.is_none() {
        // Compare hashes, so that timing reveals nothing about the expected proof.
        let expected = hash_secret(&app.cipher.admin_proof(&request.user, &request.hash));
        if request.proof.as_deref().map(hash_secret) == Some(expected) {
            return Ok("operator".to_owned());
        }
    } else {
        check_sender_is_known(headers)?;
        if let Party::Coordinator(id) = authenticate_certificate(app, caller, headers)?.party {
            return Ok(format!("operator:coordinator-{id}"));
        }
    }
    Err(ApiError::forbidden(
        "the keys in a data folder of this platform's coordinators are required",
    ))
}
