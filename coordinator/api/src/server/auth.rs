//! Bearer token authentication. Only the hashes of tokens are stored.

use super::app::App;
use super::error::{ApiError, with_further_hint};
use super::identity::{Identity, parse_run_token_id, run_token_id};
use super::paths::{CLAIM_JOB, ROUTES, SYNC_JOBS, TRAFFIC, admits_auditors};
use axum::Extension;
use axum::body::{Body, HttpBody as _};
use axum::extract::{ConnectInfo, FromRequestParts, MatchedPath, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::Response;
use bytes::Bytes;
use coordinator_core::access::Token;
use coordinator_core::state::State as Replicated;
use coordinator_driver::Caller;
use coordinator_services::credentials::run_tokens::principal;
use coordinator_services::credentials::secrets::hash_secret;
use futures::{Stream, StreamExt as _};
use platform_proto::http::{CONSOLE_HEADER, SESSION_COOKIE, credential_in, split_credential};
use platform_spec::{ACTORS_LEVEL, Epoch, Role, RunId, TenantName, UserName, user_actor};
use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

const INVALID_TOKEN: &str = "the token is unknown, expired or revoked";
const UNCONFIRMED: &str = "access is suspended until the identity provider confirms your account";
/// Minimum time between rechecks of a long request's token. State changes trigger rechecks and come in bursts.
const MIN_RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum time between rechecks of a long request's token, because a token can expire without any state change.
const EXPIRY_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Extractor for authenticated handlers: the shared state and the caller's identity.
#[derive(Clone)]
pub struct Call {
    pub app: App,
    pub identity: Identity,
}

impl FromRequestParts<App> for Call {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, app: &App) -> Result<Self, ApiError> {
        let identity = parts.extensions.get::<Identity>().cloned();
        let identity = identity
            .ok_or_else(|| ApiError::internal("the route has no authentication middleware"))?;
        let app = app.clone();
        Ok(Self { app, identity })
    }
}

/// Resolves `SECRET` or `SECRET@TENANT` to an identity, if it is a valid access token or the token of a live run.
pub fn identify(app: &App, credential: &str, now_us: u64) -> Option<Identity> {
    try_identify(app, credential, now_us).ok().flatten()
}

/// Like [`identify`], but returns an error if the token is valid and cannot act in the chosen tenant.
pub fn try_identify(
    app: &App,
    credential: &str,
    now_us: u64,
) -> Result<Option<Identity>, ApiError> {
    let (secret, tenant) = split_credential(credential);
    let run = app.run_tokens.verify(secret);
    app.driver.read(|state| {
        let identity = match run {
            Some(run) => run_identity(state, run, now_us),
            None => state
                .tokens()
                .get(&hash_secret(secret))
                .and_then(|token| token_identity(state, token, now_us))
                .inspect(|identity| app.token_uses.record(&identity.token, now_us)),
        };
        identity
            .map(|identity| choose_tenant(state, identity, tenant))
            .transpose()
    })
}

/// Like [`identify`], for the id of a token. An id is no secret, so the caller needs other proof.
pub fn identify_by_id(app: &App, id: &str, now_us: u64) -> Option<Identity> {
    let (id, tenant) = split_credential(id);
    app.driver.read(|state| {
        let identity = match parse_run_token_id(id) {
            Some(run) => run_identity(state, run, now_us),
            None => token_identity(state, state.token(id).ok()?, now_us),
        };
        choose_tenant(state, identity?, tenant).ok()
    })
}

/// Makes the caller a user of the chosen tenant. Handlers know nothing of a person's other tenants.
fn choose_tenant(
    state: &Replicated,
    identity: Identity,
    chosen: Option<&str>,
) -> Result<Identity, ApiError> {
    let Some(chosen) = chosen.filter(|chosen| *chosen != identity.tenant.as_str()) else {
        return Ok(identity);
    };
    let membership = identity
        .memberships
        .iter()
        .find(|(tenant, _)| tenant.as_str() == chosen);
    let (tenant, role) = membership
        .cloned()
        .ok_or_else(|| identity.wrong_tenant(chosen))?;

    Ok(Identity {
        actor: actor_of(state, &identity.user, &tenant),
        descendants: administered_descendants(state, &tenant, role),
        tenant,
        role,
        ..identity
    })
}

fn administered_descendants(
    state: &Replicated,
    tenant: &TenantName,
    role: Role,
) -> BTreeSet<TenantName> {
    match role {
        Role::TenantAdmin => state.tenants().descendants(tenant),
        _ => BTreeSet::new(),
    }
}

fn memberships(state: &Replicated, token: &Token, now_us: u64) -> Vec<(TenantName, Role)> {
    let mut memberships = Vec::from_iter(state.further_roles(token, now_us));
    if !memberships.is_empty() {
        memberships.insert(0, (token.tenant.clone(), token.role));
    }
    memberships
}

fn run_identity(state: &Replicated, (run, epoch): (RunId, Epoch), now_us: u64) -> Option<Identity> {
    // A run gains nothing if its user becomes an auditor.
    let speaker =
        principal(state, run, epoch, now_us).filter(|speaker| speaker.role != Role::Auditor)?;
    Some(Identity {
        actor: actor_of(state, &speaker.user, &speaker.tenant),
        user: speaker.user,
        tenant: speaker.tenant,
        role: speaker.role,
        token: run_token_id(run, epoch),
        descendants: BTreeSet::new(),
        memberships: Vec::new(),
        is_legacy_cli: false,
    })
}

fn token_identity(state: &Replicated, token: &Token, now_us: u64) -> Option<Identity> {
    state.is_valid(token, now_us).then(|| Identity {
        user: token.user.clone(),
        tenant: token.tenant.clone(),
        role: token.role,
        token: token.id.clone(),
        actor: actor_of(state, &token.user, &token.tenant),
        descendants: administered_descendants(state, &token.tenant, token.role),
        memberships: memberships(state, token, now_us),
        is_legacy_cli: false,
    })
}

/// Omits the tenant until all coordinators are upgraded, since older versions do not expect it.
fn actor_of(state: &Replicated, user: &UserName, tenant: &TenantName) -> String {
    if state.cluster().supports(ACTORS_LEVEL) {
        user_actor(user, tenant)
    } else {
        format!("user:{user}")
    }
}

/// Returns the role of the token with this id, if it is still valid.
pub fn token_role(app: &App, token: &str) -> Option<Role> {
    identify_by_id(app, token, coordinator_driver::now_us()).map(|identity| identity.role)
}

/// The secret of an `Authorization: Bearer` header.
pub fn bearer(header: Option<&str>) -> Option<&str> {
    let (scheme, secret) = header?.split_once(' ')?;
    scheme
        .eq_ignore_ascii_case("bearer")
        .then_some(secret.trim())
}

/// Extracts the token from the `Authorization` header or the console's session cookie.
pub fn request_secret<'a>(method: &Method, headers: &'a HeaderMap) -> Option<&'a str> {
    if let Some(value) = headers.get(header::AUTHORIZATION) {
        return bearer(value.to_str().ok());
    }
    let is_safe_method = matches!(*method, Method::GET | Method::HEAD);
    if is_cross_origin(headers) || !is_safe_method && !headers.contains_key(CONSOLE_HEADER) {
        return None;
    }
    cookie_named(headers, SESSION_COOKIE)
}

/// Whether a page of another origin caused the request. `SameSite` does not stop web apps and workspaces, which usually
/// differ from the console only in port or subdomain.
fn is_cross_origin(headers: &HeaderMap) -> bool {
    match headers.get("sec-fetch-site") {
        Some(site) => site != "same-origin" && site != "none",
        None => headers.contains_key(header::ORIGIN) && !headers.contains_key(CONSOLE_HEADER),
    }
}

/// The value of a cookie, unless it is empty or ambiguous. A web app on the same host can add a second cookie of the
/// same name, or cookies that are not ASCII.
pub fn cookie_named<'a>(headers: &'a HeaderMap, wanted: &str) -> Option<&'a str> {
    let lines = headers.get_all(header::COOKIE).iter();
    let cookies = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    let mut values = cookies.filter_map(|cookie| {
        let (name, value) = str::from_utf8(cookie).ok()?.trim().split_once('=')?;
        (name == wanted).then_some(value)
    });
    let value = values.next()?;
    (!value.is_empty() && values.all(|other| other == value)).then_some(value)
}

/// Middleware that marks a connection as authenticated once it presents a valid token. The listener evicts only
/// unauthenticated connections. Also applies to requests that are forwarded to the leader.
pub async fn mark_authenticated(
    State(app): State<App>,
    caller: Option<Extension<ConnectInfo<Caller>>>,
    request: Request,
    next: Next,
) -> Response {
    if let Some(Extension(ConnectInfo(caller))) = caller
        && !caller.auth_state.is_authenticated()
    {
        let token = request_secret(request.method(), request.headers());
        if token.is_some_and(|token| identify(&app, token, coordinator_driver::now_us()).is_some())
        {
            caller.auth_state.mark_authenticated();
        }
    }
    next.run(request).await
}

/// Whether a rejected token belongs to an SSO user whose refresh is failing, and has not ended for good.
fn awaits_provider(app: &App, secret: &str) -> bool {
    let (hash, now_us) = (
        hash_secret(split_credential(secret).0),
        coordinator_driver::now_us(),
    );
    app.driver.read(|state| {
        let token = state.tokens().get(&hash);
        let Some(token) = token.filter(|token| !token.revoked && token.role.is_user_role()) else {
            return false;
        };
        state.account(&token.user).is_ok_and(|account| {
            let is_renewable = account
                .sessions
                .get(&hash)
                .is_some_and(|end_us| *end_us > now_us);
            account.failure.is_some() && (is_renewable || token.is_active(now_us))
        })
    })
}

fn unauthenticated(message: &str) -> ApiError {
    ApiError::new(StatusCode::UNAUTHORIZED, "unauthenticated", message)
        .allowed("Authorization: Bearer TOKEN")
        .hint("log in with: platform login --url URL")
}

/// Completes when the caller's token is revoked, expires or loses permissions, or when its run ends.
pub async fn token_invalidated(app: App, identity: Identity) {
    let mut applied = app.driver.watch();
    let in_tenant = credential_in(&identity.token, identity.tenant.as_str());
    let retains_access = || {
        token_role(&app, &in_tenant).is_some_and(|role| role.includes(identity.role))
            || token_role(&app, &identity.token) == Some(Role::PlatformAdmin)
    };
    while retains_access() {
        tokio::time::sleep(MIN_RECHECK_INTERVAL).await;
        let _ = tokio::time::timeout(EXPIRY_POLL_INTERVAL, applied.changed()).await;
    }
}

/// Marks a response that reports token expiry in its own stream, so that the middleware does not abort the body.
#[derive(Clone, Copy)]
pub struct HandlesTokenExpiry;

/// Authentication middleware. Also aborts a streaming response when its token becomes invalid.
pub async fn authenticate(
    State(app): State<App>,
    mut request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let secret = request_secret(request.method(), request.headers());
    let identity = match secret {
        Some(secret) => try_identify(&app, secret, coordinator_driver::now_us())?,
        None => None,
    };
    let Some(mut identity) = identity else {
        metrics::counter!("coordinator_unauthenticated_total").increment(1);
        return Err(match secret {
            Some(secret) if awaits_provider(&app, secret) => unauthenticated(UNCONFIRMED).hint(
                "try again later, or log in again; an administrator can see the cause with: platform sso accounts",
            ),
            Some(_) => unauthenticated(INVALID_TOKEN),
            None => unauthenticated("no token was given"),
        });
    };
    check_route(&identity, &request)?;

    let tenant_hint = tenant_hint(&identity);
    let user_agent = request.headers().get(header::USER_AGENT);
    identity.is_legacy_cli =
        user_agent.is_some_and(|agent| agent.as_bytes().starts_with(b"platform/0.1."));
    let mut invalidated = Box::pin(token_invalidated(app, identity.clone()));
    request.extensions_mut().insert(identity);
    let response = if matches!(*request.method(), Method::GET | Method::HEAD) {
        tokio::select! {
            biased;
            response = next.run(request) => response,
            // Only reads, such as long polls, are cancelled when the token becomes invalid. Writes run to completion.
            () = &mut invalidated => return Err(unauthenticated(INVALID_TOKEN)),
        }
    } else {
        next.run(request).await
    };
    if let Some(hint) = tenant_hint
        && matches!(
            response.status(),
            StatusCode::FORBIDDEN | StatusCode::NOT_FOUND
        )
    {
        return Ok(with_further_hint(response, &hint));
    }

    let is_buffered = response.body().size_hint().exact().is_some();
    if is_buffered || response.extensions().get::<HandlesTokenExpiry>().is_some() {
        return Ok(response);
    }
    Ok(response.map(|body| Body::from_stream(abort_when(body, invalidated))))
}

/// Confines each role outside the hierarchy to its own routes.
fn check_route(identity: &Identity, request: &Request) -> Result<(), ApiError> {
    if identity.role == Role::Agent {
        return Err(ApiError::forbidden(
            "an agent token can only be used to open an agent session",
        ));
    }
    if identity.role == Role::Invitation {
        return Err(ApiError::forbidden(
            "an invitation token can only be used to accept the invitation",
        )
        .hint("platform login LINK"));
    }
    let path = request.uri().path();
    let is_gateway_path = path.starts_with(ROUTES) || path == TRAFFIC;
    if identity.role == Role::Gateway && !is_gateway_path {
        return Err(ApiError::forbidden(
            "a gateway token can only be used to read routes and report traffic",
        ));
    }
    let route = request.extensions().get().map(MatchedPath::as_str);
    if identity.role == Role::Provisioner && !matches!(route, Some(SYNC_JOBS | CLAIM_JOB)) {
        return Err(ApiError::forbidden(
            "a provisioner token can only be used by `platform provisioner`",
        ));
    }

    if identity.role == Role::Auditor {
        let method = request.method();
        let is_logout =
            method == Method::DELETE && path.strip_prefix("/v1/tokens/") == Some(&identity.token);
        if !is_logout && !route.is_some_and(|route| admits_auditors(method.as_str(), route)) {
            return Err(ApiError::forbidden(format!(
                "permission denied: {} has the role auditor",
                identity.user
            ))
            .allowed("reading costs, budgets and the audit log")
            .hint("use `platform cost`, `platform budgets list` or `platform audit list`"));
        }
    }
    Ok(())
}

/// Returns a reminder for a person with several tenants, who may have looked in the wrong one.
fn tenant_hint(identity: &Identity) -> Option<String> {
    let others = identity.other_tenants();
    (!others.is_empty()).then(|| {
        format!(
            "you act in tenant {}; --tenant chooses {}",
            identity.tenant,
            others.join(" or ")
        )
    })
}

/// Aborts `body` with an error when `invalidated` completes. The client then retries and gets a 401 response.
fn abort_when(
    body: Body,
    invalidated: impl Future<Output = ()> + Send + Unpin + 'static,
) -> impl Stream<Item = io::Result<Bytes>> + Send {
    let chunks = body.into_data_stream();
    futures::stream::try_unfold(
        (chunks, invalidated),
        |(mut chunks, mut invalidated)| async move {
            tokio::select! {
                biased;
                () = &mut invalidated => Err(io::Error::other(INVALID_TOKEN)),
                chunk = chunks.next() => match chunk.transpose() {
                    Ok(chunk) => Ok(chunk.map(|chunk| (chunk, (chunks, invalidated)))),
                    Err(error) => Err(io::Error::other(error)),
                },
            }
        },
    )
}
