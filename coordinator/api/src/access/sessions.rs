//! Console sessions: the browser stores the caller's token in an HttpOnly cookie.
//!
//! To prevent CSRF, mutating requests also need a custom header. A cross-site page cannot send it, because we reject
//! all CORS preflight requests.

use super::invitations::login;
use crate::server::auth::{identify, request_secret, try_identify};
use crate::server::schema::{DescribeResponse, OperationSchemas};
use crate::server::session_codes::CODE_TTL;
use crate::server::{ApiError, App, Call};
use axum::Json;
use axum::extract::State;
use axum::http::{HeaderMap, HeaderValue, Method, header};
use axum::response::{IntoResponse, Response};
use coordinator_core::commands::{Command, RevokeToken};
use coordinator_services::credentials::secrets::join_secret;
use platform_proto::http::{
    CONSOLE_HEADER, SESSION_COOKIE, SessionCode, SessionRequest, Whoami, credential_in,
    split_credential,
};

/// Prefix of the tokens that SSO issues to the console. Only the console uses them, so signing out revokes them.
pub const CONSOLE_PREFIX: &str = "plt_web_";

/// A response that sets or clears the session cookie.
pub struct WithCookie<T>(HeaderValue, T);

impl<T: IntoResponse> IntoResponse for WithCookie<T> {
    fn into_response(self) -> Response {
        ([(header::SET_COOKIE, self.0)], self.1).into_response()
    }
}

impl<T: DescribeResponse> DescribeResponse for WithCookie<T> {
    fn describe(types: &mut OperationSchemas<'_>) {
        T::describe(types);
    }
}

/// The path at which the browser sees the console. Only the console knows it, because a reverse proxy strips it. The
/// cookie is limited to this path, so that the host's other applications do not receive the token.
fn console_path(headers: &HeaderMap) -> &str {
    let path = headers
        .get(CONSOLE_HEADER)
        .and_then(|path| path.to_str().ok());
    path.filter(|path| path.starts_with('/') && !path.contains(';'))
        .unwrap_or("/")
}

/// Builds the `Set-Cookie` value for a session.
pub fn cookie(
    app: &App,
    value: &str,
    path: &str,
    attributes: &str,
) -> Result<HeaderValue, ApiError> {
    // Mark the cookie `Secure` in a cluster, where coordinators always use TLS.
    let secure = if app.member.is_some() { "; Secure" } else { "" };
    let text = format!(
        "{SESSION_COOKIE}={value}; Path={path}; HttpOnly; SameSite=Strict{secure}{attributes}"
    );
    HeaderValue::from_str(&text)
        .map_err(|_| ApiError::invalid("the token contains invalid characters"))
}

/// POST /v1/session. Exchanges a token or a one-time code for a web console session cookie.
pub async fn begin(
    State(app): State<App>,
    headers: HeaderMap,
    Json(request): Json<SessionRequest>,
) -> Result<WithCookie<Json<Whoami>>, ApiError> {
    let code = request.code.as_deref();
    let is_switch = request.tenant.is_some() && code.is_none();
    let current = request_secret(&Method::POST, &headers).filter(|_| is_switch);
    let token = request.token.or(current.map(str::to_owned));
    if code.is_none() && token.is_none() {
        return Err(ApiError::invalid(
            "a token or a one-time login code is required",
        ));
    }
    let secret = token.or_else(|| app.session_codes.take(code?));
    let unauthenticated = || {
        let credential = if code.is_some() {
            "the link"
        } else {
            "the token"
        };
        ApiError::new(
            axum::http::StatusCode::UNAUTHORIZED,
            "unauthenticated",
            format!("{credential} is invalid or has expired"),
        )
        .hint("get a new link with: platform open")
    };
    let mut secret = secret.ok_or_else(unauthenticated)?;
    if let Some(tenant) = &request.tenant {
        secret = credential_in(&secret, tenant);
    }

    let identity = try_identify(&app, &secret, coordinator_driver::now_us())?;
    let identity = identity.filter(|identity| identity.role.is_user_role());
    let identity = identity.ok_or_else(unauthenticated)?;
    let cookie = cookie(&app, &secret, console_path(&headers), "")?;
    Ok(WithCookie(cookie, login(Call { app, identity }).await?))
}

/// DELETE /v1/session. Signs out of the web console and clears the session cookie.
pub async fn end(
    State(app): State<App>,
    method: Method,
    headers: HeaderMap,
) -> Result<WithCookie<()>, ApiError> {
    let secret =
        request_secret(&method, &headers).filter(|secret| secret.starts_with(CONSOLE_PREFIX));
    if let Some(identity) = secret.and_then(|secret| {
        identify(
            &app,
            split_credential(secret).0,
            coordinator_driver::now_us(),
        )
    }) {
        let id = identity.token.clone();
        app.propose(&identity, None, Command::RevokeToken(RevokeToken { id }))
            .await?;
    }
    Ok(WithCookie(
        cookie(&app, "", console_path(&headers), "; Max-Age=0")?,
        (),
    ))
}

/// POST /v1/session/codes. Creates a one-time code with which a browser can start a web console session.
pub async fn create_code(
    Call { app, .. }: Call,
    method: Method,
    headers: HeaderMap,
) -> Result<Json<SessionCode>, ApiError> {
    let secret = request_secret(&method, &headers);
    let secret = secret.ok_or_else(|| ApiError::internal("the caller has no token"))?;
    let code = join_secret()?;
    app.session_codes
        .insert(code.clone(), secret.to_owned(), CODE_TTL);
    Ok(Json(SessionCode {
        code,
        ttl_ms: CODE_TTL.as_millis() as u64,
    }))
}
