//! SSO login flows for the console and `platform login`. Each flow issues a regular access token.
//!
//! The only redirect URL is the coordinator's callback. For `platform login`, the callback redirects the browser to a
//! loopback port (RFC 8252), so an attacker who sends a login link to a victim cannot obtain the token.

use super::invitations::login;
use super::sessions::{CONSOLE_PREFIX, cookie};
use super::tokens::find_token;
use crate::server::auth::{cookie_named, identify};
use crate::server::login_tickets::{Flow, Ticket, login_failed};
use crate::server::schema::{DescribeResponse, OperationSchemas};
use crate::server::{ApiError, App, Call, console};
use axum::Json;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use coordinator_admission::Rejection;
use coordinator_core::commands::{Command, SsoLogin};
use coordinator_core::state::Event;
use coordinator_services::credentials::secrets::{hash_secret, random_hex, token_id};
use coordinator_services::credentials::sso::{LoginKind, SsoConfig, profile};
use coordinator_sso::{CodeSecrets, DevicePoll, Grant, SsoError};
use platform_proto::http::{
    LoginBegun, LoginCompletion, LoginProgress, LoginRequest, SSO_CALLBACK_PATH,
    SSO_CLI_TOKEN_PREFIX, SignOnOffer, SsoTest, SsoTestProgress, TokenCreated,
};
use platform_spec::Role;
use schemars::JsonSchema;
use serde::Deserialize;

pub const START_PATH: &str = "/v1/sign-on/start";
const TICKET_COOKIE: &str = "platform-login";
/// Login timeout, long enough to enter a password and a second factor.
const LOGIN_TTL_S: u64 = 600;
/// Lowest loopback port that a CLI login may redirect to. Lower ports belong to system services.
const MIN_PORT: u16 = 1024;
/// Maximum length of the console path to open after login. The path must fit in a 4 KiB cookie.
const MAX_PAGE_BYTES: usize = 1024;
/// Audit log actor for logins. The user's name is in the entry's detail.
const ACTOR: &str = "sign-on";
const DEVICE_CLIENT_HINT: &str = "use --browser, or ask a platform administrator to register a client for device \
    logins: platform sso set --device-client-id ID";

/// A response to a browser: a redirect with cookies, or a login error page.
pub struct LoginRedirect(Result<(String, Vec<HeaderValue>), ApiError>);

impl IntoResponse for LoginRedirect {
    fn into_response(self) -> Response {
        let (location, cookies) = match self.0 {
            Ok(next) => next,
            Err(error) => return console::failed_login(&error),
        };
        let headers = [
            (header::LOCATION, location.as_str()),
            (header::CACHE_CONTROL, "no-store"),
            (header::REFERRER_POLICY, "no-referrer"),
        ];
        let mut response = (StatusCode::SEE_OTHER, headers).into_response();
        for cookie in cookies {
            response.headers_mut().append(header::SET_COOKIE, cookie);
        }
        response
    }
}

impl DescribeResponse for LoginRedirect {
    fn describe(types: &mut OperationSchemas<'_>) {
        types.redirect();
    }
}

/// Query parameters for starting a console login.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StartQuery {
    /// Page of the console to show afterwards, such as `/runs/run-17`.
    page: Option<String>,
}

/// Query parameters of the provider's callback. Unknown parameters are ignored.
#[derive(Default, Deserialize, JsonSchema)]
pub struct CallbackQuery {
    /// The OAuth `state` value of the login.
    state: Option<String>,
    /// The authorization code.
    code: Option<String>,
    /// OAuth error code, if authorization failed.
    error: Option<String>,
    /// The provider's explanation of the error.
    error_description: Option<String>,
}

impl CallbackQuery {
    fn parse(query: &str) -> Self {
        let field = |wanted: &str| {
            let mut fields = form_urlencoded::parse(query.as_bytes());
            fields.find_map(|(name, value)| (name == wanted).then(|| value.into_owned()))
        };
        Self {
            state: field("state"),
            code: field("code"),
            error: field("error"),
            error_description: field("error_description"),
        }
    }

    /// Returns the loopback redirect URL for a CLI login, whose `state` starts with the CLI's port.
    fn loopback_url(&self) -> Option<String> {
        let (port, _) = self.state.as_deref()?.split_once('.')?;
        let port = port.parse::<u16>().ok().filter(|port| *port >= MIN_PORT)?;
        let mut query = form_urlencoded::Serializer::new(String::new());
        for (name, value) in [
            ("state", &self.state),
            ("code", &self.code),
            ("error", &self.error),
            ("error_description", &self.error_description),
        ] {
            query.extend_pairs(value.iter().map(|value| (name, value)));
        }
        Some(format!(
            "http://127.0.0.1:{port}/sign-on?{}",
            query.finish()
        ))
    }
}

/// The current SSO settings and client registration.
struct SsoContext<'a> {
    app: &'a App,
    config: SsoConfig,
}

impl<'a> SsoContext<'a> {
    fn new(app: &'a App, login: LoginKind) -> Result<Self, ApiError> {
        let config = app.driver.read(|state| app.sso.config(state, login))?;
        Ok(Self { app, config })
    }

    fn encrypt(&self, state: &str, ttl_s: u64, flow: Flow) -> Result<String, ApiError> {
        let ticket = Ticket {
            state: state.to_owned(),
            until_us: coordinator_driver::now_us() + ttl_s * 1_000_000,
            flow,
        };
        ticket.encrypt(&self.app.sso, &self.config.settings)
    }

    fn decrypt(&self, ticket: &str) -> Result<Ticket, ApiError> {
        Ticket::decrypt(
            &self.app.sso,
            &self.config.settings,
            ticket,
            coordinator_driver::now_us(),
        )
    }

    /// The sub-path of the public URL, such as `/ml`. Empty at the root.
    fn path_prefix(&self) -> String {
        let segments = self.config.settings.public_url.split('/').skip(3);
        segments.flat_map(|segment| ["/", segment]).collect()
    }

    /// Builds the cookie for a login in progress. `SameSite=Lax` lets the browser send it after the provider's
    /// redirect.
    fn ticket_cookie(&self, ticket: &str, ttl_s: u64) -> Result<HeaderValue, ApiError> {
        let is_tls = self.config.settings.public_url.starts_with("https:");
        let secure = if is_tls { "; Secure" } else { "" };
        let prefix = self.path_prefix();
        let text = format!(
            "{TICKET_COOKIE}={ticket}; Path={prefix}{SSO_CALLBACK_PATH}; Max-Age={ttl_s}; HttpOnly; SameSite=Lax{secure}"
        );
        HeaderValue::from_str(&text).map_err(|error| ApiError::internal(error.to_string()))
    }

    async fn begin(&self, state: &str) -> Result<(String, CodeSecrets), ApiError> {
        let _permit = self.app.logins.permit()?;
        Ok(self
            .app
            .sso
            .provider
            .begin(&self.config.registration, state)
            .await?)
    }

    /// Checks that the provider's callback belongs to this login, then redeems the callback's authorization code.
    async fn redeem(
        &self,
        ticket: &Ticket,
        secrets: &CodeSecrets,
        params: &CallbackQuery,
    ) -> Result<Grant, ApiError> {
        // Compare the OAuth `state` values by their hashes, in constant time.
        let state = params.state.as_deref().unwrap_or_default();
        if blake3::hash(state.as_bytes()) != blake3::hash(ticket.state.as_bytes()) {
            return Err(login_failed(
                "the provider's response belongs to another login",
            ));
        }
        if let Some(error) = &params.error {
            let description = params.error_description.as_deref().unwrap_or_default();
            return Err(SsoError::rejected(None, error, description).into());
        }
        let code = params.code.as_deref();
        let code =
            code.ok_or_else(|| login_failed("the provider's response has no authorization code"))?;
        let _permit = self.app.logins.permit()?;
        let claim = self
            .app
            .logins
            .claim(ticket, coordinator_driver::now_us())?;
        let grant = self
            .app
            .sso
            .provider
            .redeem(&self.config.registration, code, secrets)
            .await?;
        claim.spend();
        Ok(grant)
    }

    /// Reports what [`Self::issue`] would do.
    fn preview(&self, grant: Grant) -> SsoTest {
        let mut test = SsoTest {
            claims: grant.claims,
            ..SsoTest::default()
        };
        let person = match grant.identity {
            Ok(person) => person,
            Err(error) => {
                test.error = Some(error.to_string());
                return test;
            }
        };
        test.groups = person.groups.iter().cloned().collect();
        if let Some(rule) = self.config.settings.rule_for(&person.groups) {
            test.group = Some(rule.group.clone());
            test.tenant = Some(rule.tenant.to_string());
            test.role = Some(rule.role.as_str().to_owned());
        }
        let (name, profile) = (person.suggested_name.clone(), profile(person));
        match self
            .app
            .driver
            .read(|state| state.check_login(&profile, &name))
        {
            Ok((user, _)) => test.user = Some(user.to_string()),
            Err(rejection) => (test.error, test.hint) = (Some(rejection.message), rejection.hint),
        }
        test
    }

    /// Issues an access token whose secret starts with `prefix`.
    async fn issue(&self, grant: Grant, prefix: &str) -> Result<TokenCreated, ApiError> {
        let (id, secret) = (token_id()?, format!("{prefix}{}", random_hex::<32>()?));
        let person = grant.identity?;
        let purpose = self.config.refresh_token_kind(&person.subject);
        let encrypt = |token: String| self.app.sso.encrypt(&self.config.settings, purpose, &token);
        let sealed_refresh = grant.refresh_token.map(encrypt).transpose()?;
        let command = Command::SignOn(SsoLogin {
            issuer: self.config.settings.issuer.clone(),
            suggested_name: person.suggested_name.clone(),
            profile: profile(person),
            sealed_refresh,
            token: id.clone(),
            hash: hash_secret(&secret),
        });
        let applied = self.app.driver.propose(ACTOR, None, command).await?;
        if let Some(Event::Rejected { refusal: rejection }) = applied.events.first() {
            tracing::warn!(why = rejection.message, "SSO login rejected");
            return Err(rejection.clone().into());
        }
        let token = find_token(self.app, &id)?;
        Ok(TokenCreated { token, secret })
    }
}

/// GET /v1/sign-on. Tells a client whether SSO is enabled, and at which URL a login starts.
pub async fn offer(State(app): State<App>) -> Json<SignOnOffer> {
    let start_url = app.driver.read(|state| {
        let settings = state.sso_settings().ok()?;
        Some(format!("{}{START_PATH}", settings.public_url))
    });
    Json(SignOnOffer { start_url })
}

/// GET /v1/sign-on/start. Redirects the browser to the SSO provider to log in to the web console.
pub async fn start(State(app): State<App>, Query(query): Query<StartQuery>) -> LoginRedirect {
    LoginRedirect(start_in_console(&app, query.page.unwrap_or_default()).await)
}

async fn start_in_console(
    app: &App,
    mut page: String,
) -> Result<(String, Vec<HeaderValue>), ApiError> {
    let sso = SsoContext::new(app, LoginKind::Browser)?;
    // A syntax check is enough: `page` is only appended to `/#`, so it cannot redirect to another site.
    let is_plain = page
        .bytes()
        .all(|byte| byte.is_ascii_graphic() && !b"\"\\".contains(&byte));
    if !(page.starts_with('/') && is_plain && page.len() <= MAX_PAGE_BYTES) {
        "/runs".clone_into(&mut page);
    }
    let state = random_hex::<16>()?;
    let (url, secrets) = sso.begin(&state).await?;
    let ticket = sso.encrypt(&state, LOGIN_TTL_S, Flow::Console { secrets, page })?;
    Ok((url, vec![sso.ticket_cookie(&ticket, LOGIN_TTL_S)?]))
}

/// GET /v1/sign-on/callback. Handles the browser's return from the SSO provider during a login.
pub async fn callback(
    State(app): State<App>,
    headers: HeaderMap,
    Query(params): Query<CallbackQuery>,
) -> LoginRedirect {
    LoginRedirect(handle_callback(&app, &headers, &params).await)
}

async fn handle_callback(
    app: &App,
    headers: &HeaderMap,
    params: &CallbackQuery,
) -> Result<(String, Vec<HeaderValue>), ApiError> {
    let sso = SsoContext::new(app, LoginKind::Browser)?;
    if let Some(url) = params.loopback_url() {
        return Ok((url, Vec::new()));
    }
    let ticket = sso.decrypt(cookie_named(headers, TICKET_COOKIE).unwrap_or_default())?;
    let Flow::Console { secrets, page } = &ticket.flow else {
        return Err(login_failed("this login was not started in a browser"));
    };
    let grant = sso.redeem(&ticket, secrets, params).await?;
    let secret = sso.issue(grant, CONSOLE_PREFIX).await?.secret;
    if let Some(identity) = identify(app, &secret, coordinator_driver::now_us()) {
        let app = app.clone();
        let _ = login(Call { app, identity }).await?;
    }
    let path = format!("{}/", sso.path_prefix());
    let cookies = vec![cookie(app, &secret, &path, "")?, sso.ticket_cookie("", 0)?];
    Ok((format!("{path}#{page}"), cookies))
}

/// POST /v1/sign-on/logins. Starts an SSO login for `platform login`, with a browser or a device code.
pub async fn begin(
    State(app): State<App>,
    Json(request): Json<LoginRequest>,
) -> Result<Json<LoginBegun>, ApiError> {
    let login = request
        .port
        .map_or(LoginKind::Device, |_| LoginKind::Browser);
    let mut sso = SsoContext::new(&app, login)?;
    sso.config.registration.online_only = request.online_only;
    let state = random_hex::<16>()?;
    if let Some(port) = request.port {
        if port < MIN_PORT {
            return Err(ApiError::invalid(format!("port {port} is out of range"))
                .allowed(format!("{MIN_PORT} to 65535")));
        }
        let state = format!("{port}.{state}");
        let (url, secrets) = sso.begin(&state).await?;
        return Ok(Json(LoginBegun {
            url,
            ticket: sso.encrypt(&state, LOGIN_TTL_S, Flow::Program { secrets })?,
            state,
            user_code: None,
            interval_ms: None,
            ttl_ms: LOGIN_TTL_S * 1000,
        }));
    }
    let _permit = app.logins.permit()?;
    let device = app
        .sso
        .provider
        .begin_device(&sso.config.registration)
        .await;
    let device = device.map_err(|error| match error {
        SsoError::Rejected { .. } => ApiError::from(error).hint(DEVICE_CLIENT_HINT),
        other => other.into(),
    })?;
    let device = device.ok_or_else(|| {
        Rejection::refused("the provider does not support login by device code")
            .hint("platform login --browser")
    })?;
    let (ttl_s, device_code) = (device.expires_in_s.min(LOGIN_TTL_S), device.device_code);
    Ok(Json(LoginBegun {
        url: device.url,
        ticket: sso.encrypt(&state, ttl_s, Flow::Device { device_code })?,
        state,
        user_code: Some(device.user_code),
        interval_ms: Some(device.interval_s.clamp(1, 60) * 1000),
        ttl_ms: ttl_s * 1000,
    }))
}

/// POST /v1/sign-on/tokens. Issues an access token to `platform login` once the user has completed SSO.
pub async fn complete(
    State(app): State<App>,
    Json(request): Json<LoginCompletion>,
) -> Result<Json<LoginProgress>, ApiError> {
    let (sso, status) = poll(&app, request).await?;
    let slow_down = matches!(status, DevicePoll::SlowDown);
    let created = match status {
        DevicePoll::Done(grant) => Some(sso.issue(*grant, SSO_CLI_TOKEN_PREFIX).await?),
        _ => None,
    };
    Ok(Json(LoginProgress { created, slow_down }))
}

/// Asks the provider for the result of a CLI login. Also returns the context of the client that the login uses.
async fn poll(
    app: &App,
    request: LoginCompletion,
) -> Result<(SsoContext<'_>, DevicePoll), ApiError> {
    let sso = SsoContext::new(app, LoginKind::Browser)?;
    let ticket = sso.decrypt(&request.ticket)?;
    match &ticket.flow {
        Flow::Console { .. } => Err(login_failed("this login was started in a browser")),
        Flow::Program { secrets } => {
            let params = CallbackQuery::parse(&request.query.unwrap_or_default());
            let grant = sso.redeem(&ticket, secrets, &params).await?;
            Ok((sso, DevicePoll::Done(Box::new(grant))))
        }
        Flow::Device { device_code } => {
            let sso = SsoContext::new(app, LoginKind::Device)?;
            let _permit = app.logins.permit()?;
            let claim = app.logins.claim(&ticket, coordinator_driver::now_us())?;
            let status = app
                .sso
                .provider
                .poll_device(&sso.config.registration, device_code)
                .await?;
            if matches!(status, DevicePoll::Done(_)) {
                claim.spend();
            }
            Ok((sso, status))
        }
    }
}

/// POST /v1/sso/test. Completes a login without creating an account or a token, and reports what it would grant.
pub async fn test(
    Call { app, identity }: Call,
    Json(request): Json<LoginCompletion>,
) -> Result<Json<SsoTestProgress>, ApiError> {
    identity.require(Role::PlatformAdmin)?;
    let (sso, status) = poll(&app, request).await?;
    let slow_down = matches!(status, DevicePoll::SlowDown);
    let result = match status {
        DevicePoll::Done(grant) => Some(sso.preview(*grant)),
        _ => None,
    };
    Ok(Json(SsoTestProgress { result, slow_down }))
}
