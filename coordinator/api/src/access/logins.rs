//! Logins through the provider, for the console and for `platform login`. Each ends with an ordinary access token.
//!
//! The provider knows one redirect URL, the coordinator's callback. For `platform login` the callback forwards the browser
//! to a port on the browser's own machine (RFC 8252), so a login link that somebody else sends gives them no token.

use super::invitations::login;
use super::sessions::{CONSOLE_PREFIX, cookie};
use super::tokens::find_token;
use crate::server::auth::{cookie_named, identify};
use crate::server::login_tickets::{Flow, Ticket, start_again};
use crate::server::schema::{Answer, Types};
use crate::server::{ApiError, App, Call, console};
use axum::Json;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use coordinator_admission::Refusal;
use coordinator_core::commands::{Command, SignOn};
use coordinator_core::state::Event;
use coordinator_services::credentials::secrets::{hash_secret, random_hex, token_id};
use coordinator_services::credentials::sso::{Sealed, profile};
use coordinator_sso::{CodeSecrets, DevicePoll, Grant, Registration, SignOnError};
use platform_proto::http::{
    LoginBegun, LoginCompletion, LoginProgress, LoginRequest, SIGN_ON_CALLBACK, SIGN_ON_CLI_PREFIX,
    SignOnOffer, TokenCreated,
};
use platform_spec::SignOnSettings;
use schemars::JsonSchema;
use serde::Deserialize;

/// Path that signs a browser in to the console.
pub const START: &str = "/v1/sign-on/start";
/// Cookie with the ticket of a browser's login.
const TICKET_COOKIE: &str = "platform-login";
/// Time for a password and a second factor.
const LOGIN_LIFE_S: u64 = 600;
/// Ports below it belong to services, which no login may send a browser to.
const LOWEST_PORT: u16 = 1024;
/// A cookie holds 4 KiB, and the page is in it.
const LONGEST_PAGE_BYTES: usize = 1024;
/// The actor of logins in the audit log. Their detail names the user.
const ACTOR: &str = "sign-on";

impl From<SignOnError> for ApiError {
    fn from(error: SignOnError) -> Self {
        tracing::warn!(%error, "a login has failed");
        match error {
            SignOnError::Unavailable(message) => Self::unavailable(message).hint("try again later"),
            other => Refusal::refused(other.to_string())
                .hint("begin the login again; if it fails again, tell a platform administrator")
                .into(),
        }
    }
}

/// The answer to a browser: where it goes next and the cookies to set, or a page that says why the login has failed.
pub struct Navigation(Result<(String, Vec<HeaderValue>), ApiError>);

impl IntoResponse for Navigation {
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

impl Answer for Navigation {
    fn describe(types: &mut Types<'_>) {
        types.redirect();
    }
}

/// Query of the start.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StartQuery {
    /// Page of the console to show afterwards, such as `/runs/run-17`.
    page: Option<String>,
}

/// What the provider sends back. It may add other parameters.
#[derive(Default, Deserialize, JsonSchema)]
pub struct Returned {
    /// The state of the login.
    state: Option<String>,
    /// The authorization code.
    code: Option<String>,
    /// Why there is no code.
    error: Option<String>,
    /// The provider's explanation of the error.
    error_description: Option<String>,
}

impl Returned {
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

    /// Where to forward the browser if a program has begun the login: its state begins with the program's port.
    fn program_url(&self) -> Option<String> {
        let (port, _) = self.state.as_deref()?.split_once('.')?;
        let port = port
            .parse::<u16>()
            .ok()
            .filter(|port| *port >= LOWEST_PORT)?;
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

/// The provider as it is set now.
struct Current<'a> {
    app: &'a App,
    settings: SignOnSettings,
    registration: Registration,
}

impl<'a> Current<'a> {
    fn of(app: &'a App) -> Result<Self, ApiError> {
        let (settings, registration) = app.driver.read(|state| app.sign_on.registration(state))?;
        Ok(Self {
            app,
            settings,
            registration,
        })
    }

    fn seal(&self, state: &str, life_s: u64, flow: Flow) -> Result<String, ApiError> {
        let ticket = Ticket {
            state: state.to_owned(),
            until_us: coordinator_driver::now_us() + life_s * 1_000_000,
            flow,
        };
        ticket.seal(&self.app.sign_on, &self.settings)
    }

    fn open(&self, ticket: &str) -> Result<Ticket, ApiError> {
        Ticket::open(
            &self.app.sign_on,
            &self.settings,
            ticket,
            coordinator_driver::now_us(),
        )
    }

    /// `SameSite=Lax`, because the browser comes back from the provider's site.
    fn ticket_cookie(&self, ticket: &str, life_s: u64) -> Result<HeaderValue, ApiError> {
        let is_tls = self.settings.public_url.starts_with("https:");
        let secure = if is_tls { "; Secure" } else { "" };
        let text = format!(
            "{TICKET_COOKIE}={ticket}; Path={SIGN_ON_CALLBACK}; Max-Age={life_s}; HttpOnly; SameSite=Lax{secure}"
        );
        HeaderValue::from_str(&text).map_err(|error| ApiError::internal(error.to_string()))
    }

    async fn begin(&self, state: &str) -> Result<(String, CodeSecrets), ApiError> {
        let _permit = self.app.logins.permit()?;
        Ok(self
            .app
            .sign_on
            .provider
            .begin(&self.registration, state)
            .await?)
    }

    /// Exchanges the code that came back for the login of this ticket.
    async fn redeem(
        &self,
        ticket: &Ticket,
        secrets: &CodeSecrets,
        returned: &Returned,
    ) -> Result<Grant, ApiError> {
        // Hashes are compared in constant time.
        let state = returned.state.as_deref().unwrap_or_default();
        if blake3::hash(state.as_bytes()) != blake3::hash(ticket.state.as_bytes()) {
            return Err(start_again(
                "the provider's answer belongs to another login",
            ));
        }
        if let Some(error) = &returned.error {
            let description = returned.error_description.as_deref().unwrap_or_default();
            return Err(SignOnError::refused(error, description).into());
        }
        let code = returned.code.as_deref();
        let code = code.ok_or_else(|| start_again("the provider's answer has no code"))?;
        let _permit = self.app.logins.permit()?;
        let claim = self
            .app
            .logins
            .claim(ticket, coordinator_driver::now_us())?;
        let grant = self
            .app
            .sign_on
            .provider
            .redeem(&self.registration, code, secrets)
            .await?;
        claim.spend();
        Ok(grant)
    }

    /// Gives the person a token whose secret begins with `prefix`.
    async fn issue(&self, grant: Grant, prefix: &str) -> Result<TokenCreated, ApiError> {
        let (id, secret) = (token_id()?, format!("{prefix}{}", random_hex::<32>()?));
        let what = Sealed::RefreshToken(&grant.person.subject);
        let seal = |token: String| self.app.sign_on.close(&self.settings, what, &token);
        let sealed_refresh = grant.refresh_token.map(seal).transpose()?;
        let command = Command::SignOn(SignOn {
            issuer: self.settings.issuer.clone(),
            suggested_name: grant.person.suggested_name.clone(),
            profile: profile(grant.person),
            sealed_refresh,
            token: id.clone(),
            hash: hash_secret(&secret),
        });
        let applied = self.app.driver.propose(ACTOR, None, command).await?;
        if let Some(Event::Rejected { refusal }) = applied.events.first() {
            tracing::warn!(why = refusal.message, "a login was refused");
            return Err(refusal.clone().into());
        }
        let token = find_token(self.app, &id)?;
        Ok(TokenCreated { token, secret })
    }
}

/// GET /v1/sign-on.
pub async fn offer(State(app): State<App>) -> Json<SignOnOffer> {
    let start_url = app.driver.read(|state| {
        let settings = state.sign_on_settings().ok()?;
        Some(format!("{}{START}", settings.public_url))
    });
    Json(SignOnOffer { start_url })
}

/// GET /v1/sign-on/start.
pub async fn start(State(app): State<App>, Query(query): Query<StartQuery>) -> Navigation {
    Navigation(start_in_console(&app, query.page.unwrap_or_default()).await)
}

async fn start_in_console(
    app: &App,
    mut page: String,
) -> Result<(String, Vec<HeaderValue>), ApiError> {
    let current = Current::of(app)?;
    // The page only ever follows `/#`, so it cannot lead to another site.
    let is_plain = page
        .bytes()
        .all(|byte| byte.is_ascii_graphic() && !b"\"\\".contains(&byte));
    if !(page.starts_with('/') && is_plain && page.len() <= LONGEST_PAGE_BYTES) {
        "/runs".clone_into(&mut page);
    }
    let state = random_hex::<16>()?;
    let (url, secrets) = current.begin(&state).await?;
    let ticket = current.seal(&state, LOGIN_LIFE_S, Flow::Console { secrets, page })?;
    Ok((url, vec![current.ticket_cookie(&ticket, LOGIN_LIFE_S)?]))
}

/// GET /v1/sign-on/callback.
pub async fn callback(
    State(app): State<App>,
    headers: HeaderMap,
    Query(returned): Query<Returned>,
) -> Navigation {
    Navigation(come_back(&app, &headers, &returned).await)
}

async fn come_back(
    app: &App,
    headers: &HeaderMap,
    returned: &Returned,
) -> Result<(String, Vec<HeaderValue>), ApiError> {
    let current = Current::of(app)?;
    if let Some(url) = returned.program_url() {
        return Ok((url, Vec::new()));
    }
    let ticket = current.open(cookie_named(headers, TICKET_COOKIE).unwrap_or_default())?;
    let Flow::Console { secrets, page } = &ticket.flow else {
        return Err(start_again("this login was not begun in a browser"));
    };
    let grant = current.redeem(&ticket, secrets, returned).await?;
    let secret = current.issue(grant, CONSOLE_PREFIX).await?.secret;
    if let Some(identity) = identify(app, &secret, coordinator_driver::now_us()) {
        let app = app.clone();
        let _ = login(Call { app, identity }).await?;
    }
    let cookies = vec![cookie(app, &secret, "")?, current.ticket_cookie("", 0)?];
    Ok((format!("/#{page}"), cookies))
}

/// POST /v1/sign-on/logins.
pub async fn begin(
    State(app): State<App>,
    Json(request): Json<LoginRequest>,
) -> Result<Json<LoginBegun>, ApiError> {
    let current = Current::of(&app)?;
    let state = random_hex::<16>()?;
    if let Some(port) = request.port {
        if port < LOWEST_PORT {
            return Err(ApiError::invalid(format!("port {port} is out of range"))
                .allowed(format!("{LOWEST_PORT} to 65535")));
        }
        let state = format!("{port}.{state}");
        let (url, secrets) = current.begin(&state).await?;
        return Ok(Json(LoginBegun {
            url,
            ticket: current.seal(&state, LOGIN_LIFE_S, Flow::Program { secrets })?,
            state,
            user_code: None,
            interval_ms: None,
            ttl_ms: LOGIN_LIFE_S * 1000,
        }));
    }
    let _permit = app.logins.permit()?;
    let device = app
        .sign_on
        .provider
        .begin_device(&current.registration)
        .await?;
    let device = device.ok_or_else(|| {
        Refusal::refused("the provider offers no login by device code")
            .hint("platform login --browser")
    })?;
    let (life_s, device_code) = (device.life_s.min(LOGIN_LIFE_S), device.device_code);
    Ok(Json(LoginBegun {
        url: device.url,
        ticket: current.seal(&state, life_s, Flow::Device { device_code })?,
        state,
        user_code: Some(device.user_code),
        interval_ms: Some(device.interval_s.clamp(1, 60) * 1000),
        ttl_ms: life_s * 1000,
    }))
}

/// POST /v1/sign-on/tokens.
pub async fn complete(
    State(app): State<App>,
    Json(request): Json<LoginCompletion>,
) -> Result<Json<LoginProgress>, ApiError> {
    let current = Current::of(&app)?;
    let ticket = current.open(&request.ticket)?;
    let progress = |created, slow_down| Ok(Json(LoginProgress { created, slow_down }));
    let grant = match &ticket.flow {
        Flow::Console { .. } => return Err(start_again("this login was begun in a browser")),
        Flow::Program { secrets } => {
            let returned = Returned::parse(&request.query.unwrap_or_default());
            current.redeem(&ticket, secrets, &returned).await?
        }
        Flow::Device { device_code } => {
            let _permit = app.logins.permit()?;
            let claim = app.logins.claim(&ticket, coordinator_driver::now_us())?;
            match app
                .sign_on
                .provider
                .poll_device(&current.registration, device_code)
                .await?
            {
                DevicePoll::Pending => return progress(None, false),
                DevicePoll::SlowDown => return progress(None, true),
                DevicePoll::Done(grant) => {
                    claim.spend();
                    grant
                }
            }
        }
    };
    progress(Some(current.issue(grant, SIGN_ON_CLI_PREFIX).await?), false)
}
