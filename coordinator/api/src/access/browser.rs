//! One-time links to web apps and workspaces, and the sessions that gateways exchange them for.
//!
//! A session is not stored. Its cookie names the token that requested the link, and has a MAC that binds it to one
//! path. So it works on every gateway, survives a leader change, and ends with that token.

use super::tokens::whoami;
use crate::server::auth::identify_by_id;
use crate::server::{ApiError, App, Call, Identity};
use crate::serving::deployments::visible_deployment;
use axum::Json;
use axum::extract::{Path, Query};
use coordinator_core::deployments::Deployment;
use coordinator_driver::now_us;
use coordinator_services::credentials::secrets::join_secret;
use coordinator_services::traffic::Traffic;
use platform_proto::http::{
    BrowserCredential, BrowserLink, BrowserSession, LINK_PARAMETER, Whoami, workspace_path,
};
use platform_spec::Role;
use schemars::JsonSchema;
use serde::Deserialize;
use std::time::{Duration, Instant};

/// Long enough to copy a link from a remote terminal.
const LINK_TTL: Duration = Duration::from_secs(10 * 60);
/// A new leader learns the gateways' URLs from their next reports.
const GATEWAY_WAIT: Duration = Duration::from_secs(3);
/// Limits the use of a leaked cookie, because a token may be valid for a year.
const SESSION_TTL_US: u64 = 7 * 24 * 3_600 * 1_000_000;

/// The version to open.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LinkQuery {
    /// Defaults to production, or else to the newest version that is served.
    version: Option<u64>,
}

/// POST /v1/deployments/{model}/link. Creates a one-time link to a service.
pub async fn link_to_service(
    Call { app, identity }: Call,
    Path(name): Path<String>,
    Query(query): Query<LinkQuery>,
) -> Result<Json<BrowserLink>, ApiError> {
    identity.require(Role::Viewer)?;
    let path = app
        .driver
        .read(|state| service_path(visible_deployment(state, &identity, &name)?, query.version))?;
    create_link(&app, &identity, Traffic::url, &path).await
}

fn service_path(deployment: &Deployment, wanted: Option<u64>) -> Result<String, ApiError> {
    let name = &deployment.model;
    let selected = wanted.or(deployment.production);
    let found = deployment.releases.iter().rev().find(|(version, release)| {
        !release.phase.is_ended() && selected.is_none_or(|selected| selected == **version)
    });
    let Some((version, release)) = found else {
        let version = wanted
            .map(|version| format!(" v{version}"))
            .unwrap_or_default();
        return Err(
            ApiError::invalid(format!("{name}{version} is not served")).hint(format!(
                "see its releases with: platform deployments show {name}"
            )),
        );
    };
    let service = release.spec.request.service.as_ref();
    if service.is_none_or(|service| service.routing.llm.is_some()) {
        return Err(
            ApiError::invalid(format!("{name} is a model, and has no pages to open"))
                .allowed("a service that was deployed with a command")
                .hint(format!(
                    "see its URL with: platform deployments show {name}"
                )),
        );
    }
    Ok(match (wanted, deployment.production) {
        (None, Some(_)) => format!("/{name}/"),
        _ => format!("/{name}@{version}/"),
    })
}

/// POST /v1/workspaces/{workspace}/link. Creates a one-time link to one of the caller's workspaces.
pub async fn link_to_workspace(
    Call { app, identity }: Call,
    Path(name): Path<String>,
) -> Result<Json<BrowserLink>, ApiError> {
    identity.require(Role::Member)?;
    let (tenant, user) = (&identity.tenant, &identity.user);
    let live_run = app.driver.read(|state| {
        let workspace = state.workspace(tenant, user, &name)?;
        Some(state.workspace_run(workspace).map(|run| run.id))
    });
    match live_run {
        None => Err(
            ApiError::not_found(format!("{user} has no workspace {name}"))
                .hint("list your workspaces with: platform dev list"),
        ),
        Some(None) => Err(ApiError::invalid(format!("workspace {name} is stopped"))
            .hint(format!("start it with: platform dev {name}"))),
        Some(Some(run)) => {
            app.check_run_within_token_limits(&identity, run)?;
            let path = workspace_path(tenant.as_str(), user.as_str(), &name);
            create_link(&app, &identity, Traffic::workspaces_url, &path).await
        }
    }
}

async fn create_link(
    app: &App,
    identity: &Identity,
    gateway_url: fn(&Traffic) -> Option<String>,
    path: &str,
) -> Result<Json<BrowserLink>, ApiError> {
    let deadline = Instant::now() + GATEWAY_WAIT;
    while gateway_url(&app.traffic).is_none() && Instant::now() < deadline {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let gateway = gateway_url(&app.traffic).ok_or_else(|| {
        ApiError::unavailable(format!("no gateway serves {path}"))
            .hint("ask an administrator to start or upgrade one: platform gateway")
    })?;
    let expires_us = now_us() + SESSION_TTL_US;
    let mac = session_mac(app, identity, path, expires_us);
    let cookie = format!("{expires_us}.{mac}.{}", identity.credential_id());
    let code = join_secret()?;
    app.browser_links.insert(code.clone(), cookie, LINK_TTL);
    Ok(Json(BrowserLink {
        link: format!("{gateway}{path}?{LINK_PARAMETER}={code}"),
        url: format!("{gateway}{path}"),
        ttl_ms: LINK_TTL.as_millis() as u64,
    }))
}

/// Covers the user too, because a token can change tenant, and a cluster restored from a backup can reuse its id.
fn session_mac(app: &App, identity: &Identity, path: &str, expires_us: u64) -> blake3::Hash {
    let Identity {
        token,
        tenant,
        user,
        ..
    } = identity;
    app.cipher
        .browser_session(&format!("{token}\n{tenant}\n{user}\n{expires_us}\n{path}"))
}

/// Returns the user of a session, if it is for `path` and has not ended.
fn session_user(app: &App, path: &str, cookie: &str) -> Option<Identity> {
    let mut parts = cookie.splitn(3, '.');
    let expires_us: u64 = parts.next()?.parse().ok()?;
    let mac = blake3::Hash::from_hex(parts.next()?).ok()?;
    let identity = identify_by_id(app, parts.next()?, now_us())?;
    // `Hash` compares in constant time.
    (mac == session_mac(app, &identity, path, expires_us) && now_us() < expires_us)
        .then_some(identity)
}

/// POST /v1/routes/sessions. Exchanges the code of a link for a session.
pub async fn begin_session(
    Call { app, identity }: Call,
    Json(link): Json<BrowserCredential>,
) -> Result<Json<BrowserSession>, ApiError> {
    identity.require(Role::Gateway)?;
    let cookie = app.browser_links.take(&link.secret);
    let cookie = cookie.filter(|cookie| session_user(&app, &link.path, cookie).is_some());
    let cookie =
        cookie.ok_or_else(|| ApiError::invalid("the link has expired or was already used"))?;
    Ok(Json(BrowserSession { cookie }))
}

/// POST /v1/routes/sessions/check. Returns the user of a session.
pub async fn check_session(
    Call { app, identity }: Call,
    Json(session): Json<BrowserCredential>,
) -> Result<Json<Whoami>, ApiError> {
    identity.require(Role::Gateway)?;
    let identity = session_user(&app, &session.path, &session.secret);
    let identity = identity.ok_or_else(|| ApiError::invalid("the session has ended"))?;
    Ok(whoami(Call { app, identity }).await)
}
