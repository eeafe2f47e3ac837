//! OIDC flows: discovery, browser login, device login and refresh.

use crate::SsoError::{self, Invalid, Rejected};
use crate::claims::{self, SsoIdentity};
use crate::id_token::{self, seconds};
use crate::requests::{ProviderHttpClient, endpoint};
use crate::{ClientRegistration, Verdict};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use openidconnect::url::{Url, form_urlencoded};
use openidconnect::{Nonce, PkceCodeChallenge};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

const DISCOVERY_TTL: Duration = Duration::from_secs(300);
/// Scopes to request if supported. Some providers reject a login that requests an unknown scope.
const DESIRED_SCOPES: [&str; 4] = ["profile", "email", "groups", OFFLINE_SCOPE];
const OFFLINE_SCOPE: &str = "offline_access";
/// Parameters that the flows depend on, or that have a setting of their own.
const RESERVED_PARAMS: [&str; 13] = [
    "client_id",
    "client_secret",
    "code_challenge",
    "code_challenge_method",
    "nonce",
    "prompt",
    "redirect_uri",
    "request",
    "request_uri",
    "response_mode",
    "response_type",
    "scope",
    "state",
];
/// Size limit for all additional parameters, which must fit in a URL.
const MAX_PARAMS_BYTES: usize = 2_000;

/// Where a request carries the client's id and secret. Okta rejects a request that has the id in both places.
#[derive(Clone, Copy)]
enum ClientAuth {
    Header,
    Form,
}

#[derive(Deserialize)]
struct DiscoveryDocument {
    issuer: String,
    authorization_endpoint: String,
    token_endpoint: String,
    jwks_uri: String,
    userinfo_endpoint: Option<String>,
    device_authorization_endpoint: Option<String>,
    scopes_supported: Option<Vec<String>>,
    #[serde(default)]
    token_endpoint_auth_methods_supported: Vec<String>,
}

impl DiscoveryDocument {
    fn client_auth(&self) -> ClientAuth {
        let methods = &self.token_endpoint_auth_methods_supported;
        match methods.is_empty() || methods.iter().any(|one| one == "client_secret_basic") {
            true => ClientAuth::Header,
            false => ClientAuth::Form,
        }
    }

    fn offers_scope(&self, scope: &str) -> bool {
        let offered = self.scopes_supported.as_ref();
        offered.is_none_or(|offered| offered.iter().any(|one| one == scope))
    }
}

/// The nonce and PKCE verifier that bind the provider's response to one browser login.
#[derive(Serialize, Deserialize)]
pub struct CodeSecrets {
    nonce: String,
    verifier: String,
}

/// A login that the user confirms on another device.
pub struct DeviceLogin {
    /// Secret code with which the client asks the provider whether the user has confirmed the login.
    pub device_code: String,
    /// Code that the user enters or confirms.
    pub user_code: String,
    pub url: String,
    pub interval_s: u64,
    /// Seconds until the codes expire.
    pub expires_in_s: u64,
}

/// A completed login.
pub struct Grant {
    /// The verified claims of the ID token, and those of the userinfo endpoint if it was needed.
    pub claims: Value,
    pub identity: Result<SsoIdentity, SsoError>,
    pub refresh_token: Option<String>,
}

/// The state of a device login.
pub enum DevicePoll {
    /// The user has not responded yet.
    Pending,
    /// The login is still pending, and the client must poll less often.
    SlowDown,
    Done(Box<Grant>),
}

/// The result of checking a user's identity again with their refresh token.
pub struct RefreshOutcome {
    /// `None` if the provider accepted the refresh token, but sent neither an ID token nor the user's groups.
    pub identity: Result<Option<SsoIdentity>, (Verdict, SsoError)>,
    /// Rotated refresh token. Store it even if `identity` is an error, since the old token may be spent.
    pub refresh_token: Option<String>,
}

/// Client for the provider configured in a [`ClientRegistration`].
#[derive(Default)]
pub struct Provider {
    http: ProviderHttpClient,
    discovery_cache: Mutex<Option<(Instant, Arc<DiscoveryDocument>)>>,
}

fn text(response: &Value, name: &str) -> Option<String> {
    response[name].as_str().map(str::to_owned)
}

fn required(response: &Value, name: &str) -> Result<String, SsoError> {
    text(response, name).ok_or_else(|| {
        Invalid(format!(
            "the identity provider's response is missing {name}"
        ))
    })
}

fn scope(registration: &ClientRegistration) -> String {
    let others = registration.scopes.iter().map(String::as_str);
    let others = others.filter(|scope| *scope != "openid");
    let others = others.filter(|scope| !registration.online_only || *scope != OFFLINE_SCOPE);
    Vec::from_iter(["openid"].into_iter().chain(others)).join(" ")
}

/// Validates the additional parameters of login requests.
pub fn check_auth_params(params: &BTreeMap<String, String>) -> Result<(), SsoError> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte);
    for name in params.keys() {
        if name.is_empty() || !name.bytes().all(is_plain) {
            return Err(Invalid(format!(
                "invalid parameter name {name:?}: use letters, digits, '_', '-' and '.'"
            )));
        }
        if RESERVED_PARAMS.contains(&name.as_str()) {
            return Err(Invalid(format!(
                "the parameter {name:?} is reserved; the platform controls {}",
                RESERVED_PARAMS.join(", ")
            )));
        }
    }
    match params
        .iter()
        .map(|(name, value)| name.len() + value.len())
        .sum::<usize>()
    {
        ..=MAX_PARAMS_BYTES => Ok(()),
        bytes => Err(Invalid(format!(
            "the parameters have {bytes} bytes; the limit is {MAX_PARAMS_BYTES}"
        ))),
    }
}

impl Provider {
    /// Fetches the OIDC discovery document of `issuer`, and returns the `DESIRED_SCOPES` that the provider supports.
    pub async fn probe(&self, issuer: &str) -> Result<Vec<String>, SsoError> {
        let discovery = self.discover(issuer).await?;
        let useful = DESIRED_SCOPES.into_iter().map(str::to_owned);
        Ok(useful
            .filter(|scope| discovery.offers_scope(scope))
            .collect())
    }

    async fn discover(&self, issuer: &str) -> Result<Arc<DiscoveryDocument>, SsoError> {
        let base = issuer.trim_end_matches('/');
        let url = endpoint(issuer, &format!("{base}/.well-known/openid-configuration"))?;
        let document = match self.http.send(&url, None, None).await {
            // A refresh must not mistake this for a rejection of the user.
            Err(error @ Rejected { .. }) => return Err(Invalid(format!("{url}: {error}"))),
            result => result?,
        };
        let discovery: DiscoveryDocument = serde_json::from_value(document).map_err(|error| {
            Invalid(format!(
                "invalid OpenID discovery document at {url}: {error}"
            ))
        })?;
        if discovery.issuer != issuer {
            return Err(Invalid(format!(
                "the provider at {issuer} reports a different issuer: {:?}",
                discovery.issuer
            )));
        }
        let discovery = Arc::new(discovery);
        let mut discovery_cache = self
            .discovery_cache
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        *discovery_cache = Some((Instant::now(), Arc::clone(&discovery)));
        Ok(discovery)
    }

    async fn discovery(&self, issuer: &str) -> Result<Arc<DiscoveryDocument>, SsoError> {
        let cached = self
            .discovery_cache
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone();
        match cached {
            Some((at, cached)) if cached.issuer == issuer && at.elapsed() < DISCOVERY_TTL => {
                Ok(cached)
            }
            _ => self.discover(issuer).await,
        }
    }

    /// Posts a form as the client. Falls back to the other authentication method, because discovery lists the methods
    /// of the provider, which may allow only one of them for each client.
    async fn post(
        &self,
        registration: &ClientRegistration,
        preferred: ClientAuth,
        url: &str,
        fields: &[(&str, &str)],
    ) -> Result<Value, SsoError> {
        let url = endpoint(&registration.issuer, url)?;
        let first = match self.post_once(registration, preferred, &url, fields).await {
            Err(error) if registration.client_secret.is_some() && error.may_be_client_auth() => {
                error
            }
            result => return result,
        };
        let other = match preferred {
            ClientAuth::Header => ClientAuth::Form,
            ClientAuth::Form => ClientAuth::Header,
        };
        match self.post_once(registration, other, &url, fields).await {
            Err(second) if second.may_be_client_auth() => Err(first),
            result => result,
        }
    }

    async fn post_once(
        &self,
        registration: &ClientRegistration,
        auth: ClientAuth,
        url: &Url,
        fields: &[(&str, &str)],
    ) -> Result<Value, SsoError> {
        let (id, mut fields) = (registration.client_id.as_str(), fields.to_vec());
        let mut authorization = None;
        match (registration.client_secret.as_deref(), auth) {
            (Some(secret), ClientAuth::Header) => {
                // RFC 6749, section 2.3.1: form-encode the client id and secret before using them for Basic auth.
                let encoded = |text: &str| {
                    String::from_iter(form_urlencoded::byte_serialize(text.as_bytes()))
                };
                let login = format!("{}:{}", encoded(id), encoded(secret));
                authorization = Some(format!("Basic {}", BASE64_STANDARD.encode(login)));
            }
            (Some(secret), ClientAuth::Form) => {
                fields.extend([("client_id", id), ("client_secret", secret)])
            }
            (None, _) => fields.push(("client_id", id)),
        }
        let form = form_urlencoded::Serializer::new(String::new())
            .extend_pairs(fields)
            .finish();
        self.http.send(url, authorization, Some(form)).await
    }

    async fn request_tokens(
        &self,
        registration: &ClientRegistration,
        fields: &[(&str, &str)],
    ) -> Result<Value, SsoError> {
        let discovery = self.discovery(&registration.issuer).await?;
        self.post(
            registration,
            discovery.client_auth(),
            &discovery.token_endpoint,
            fields,
        )
        .await
    }

    /// Collects the claims for a token response. Only a refresh, where `subject` is known, may omit the ID token.
    async fn claims(
        &self,
        registration: &ClientRegistration,
        tokens: &Value,
        nonce: Option<&str>,
        subject: Option<&str>,
    ) -> Result<Value, SsoError> {
        let issuer = &registration.issuer;
        let discovery = self.discovery(issuer).await?;
        let mut claims = match subject {
            Some(subject) if tokens["id_token"].is_null() => serde_json::json!({ "sub": subject }),
            _ => {
                // Fetch the keys every time, so that key rotation needs no special handling.
                let url = endpoint(issuer, &discovery.jwks_uri)?;
                let keys = self.http.send(&url, None, None).await?;
                id_token::verify(registration, keys, &required(tokens, "id_token")?, nonce)?
            }
        };
        let subject_mismatch =
            || Invalid("the identity provider's response is for a different user".to_owned());
        let claimed = claims::identifier(&claims["sub"]);
        if subject.is_some() && claimed.as_deref() != subject {
            return Err(subject_mismatch());
        }
        // Many providers put only the subject into the ID token, so fetch missing claims from the userinfo endpoint.
        let wanted = [&registration.groups_claim, &registration.user_claim];
        let is_complete = wanted
            .iter()
            .all(|name| claims::claim(&claims, name).is_some());
        if let Some(url) = discovery
            .userinfo_endpoint
            .as_ref()
            .filter(|_| !is_complete)
        {
            let bearer = format!("Bearer {}", required(tokens, "access_token")?);
            let url = endpoint(issuer, url)?;
            let userinfo = self.http.send(&url, Some(bearer), None).await?;
            if claims::identifier(&userinfo["sub"]) != claimed {
                return Err(subject_mismatch());
            }
            for (name, value) in userinfo.as_object().into_iter().flatten() {
                if claims.get(name).is_none() {
                    claims[name] = value.clone();
                }
            }
        }
        Ok(claims)
    }

    async fn grant(
        &self,
        registration: &ClientRegistration,
        tokens: &Value,
        nonce: Option<&str>,
    ) -> Result<Grant, SsoError> {
        let claims = self.claims(registration, tokens, nonce, None).await?;
        Ok(Grant {
            identity: claims::parse_identity(registration, &claims),
            claims,
            refresh_token: text(tokens, "refresh_token"),
        })
    }

    /// Starts a browser login. Returns the authorization URL and the secrets for [`Self::redeem`].
    pub async fn begin(
        &self,
        registration: &ClientRegistration,
        state: &str,
    ) -> Result<(String, CodeSecrets), SsoError> {
        let discovery = self.discovery(&registration.issuer).await?;
        let mut url: Url = endpoint(&registration.issuer, &discovery.authorization_endpoint)?;
        let (challenge, verifier) = PkceCodeChallenge::new_random_sha256();
        let secrets = CodeSecrets {
            nonce: Nonce::new_random().secret().clone(),
            verifier: verifier.into_secret(),
        };
        url.query_pairs_mut().extend_pairs([
            ("response_type", "code"),
            ("client_id", &registration.client_id),
            ("redirect_uri", &registration.redirect_url),
            ("scope", &scope(registration)),
            ("state", state),
            ("nonce", &secrets.nonce),
            ("code_challenge", challenge.as_str()),
            ("code_challenge_method", "S256"),
        ]);
        if !registration.prompt.is_empty() {
            url.query_pairs_mut()
                .append_pair("prompt", &registration.prompt);
        }
        // Google has no scope for refresh tokens, and issues one for this parameter. Other providers must ignore it.
        let mut params = registration.auth_params.clone();
        if registration.online_only {
            params.remove("access_type");
        } else if !discovery.offers_scope(OFFLINE_SCOPE) {
            params
                .entry("access_type".to_owned())
                .or_insert_with(|| "offline".to_owned());
        }
        url.query_pairs_mut().extend_pairs(params);
        Ok((url.into(), secrets))
    }

    /// Completes a browser login by exchanging the authorization code.
    pub async fn redeem(
        &self,
        registration: &ClientRegistration,
        code: &str,
        secrets: &CodeSecrets,
    ) -> Result<Grant, SsoError> {
        let fields = [
            ("grant_type", "authorization_code"),
            ("code", code),
            ("redirect_uri", &registration.redirect_url),
            ("code_verifier", &secrets.verifier),
        ];
        let tokens = self.request_tokens(registration, &fields).await?;
        self.grant(registration, &tokens, Some(&secrets.nonce))
            .await
    }

    /// Starts a device code login (RFC 8628). Returns `None` if the provider does not support it.
    pub async fn begin_device(
        &self,
        registration: &ClientRegistration,
    ) -> Result<Option<DeviceLogin>, SsoError> {
        let discovery = self.discovery(&registration.issuer).await?;
        let Some(url) = &discovery.device_authorization_endpoint else {
            return Ok(None);
        };
        let scope = scope(registration);
        let mut fields = vec![("scope", scope.as_str())];
        for (name, value) in &registration.auth_params {
            fields.push((name, value));
        }
        // Dex ignores the header here, and fails only after the user has confirmed the login.
        let response = self
            .post(registration, ClientAuth::Form, url, &fields)
            .await?;
        // Google says `url` where the RFC says `uri`.
        let page = text(&response, "verification_uri_complete")
            .or_else(|| text(&response, "verification_url"));
        let page = page.map_or_else(|| required(&response, "verification_uri"), Ok)?;
        Ok(Some(DeviceLogin {
            device_code: required(&response, "device_code")?,
            user_code: required(&response, "user_code")?,
            url: endpoint(&registration.issuer, &page)?.into(),
            interval_s: seconds(&response["interval"]).unwrap_or(5),
            expires_in_s: seconds(&response["expires_in"]).unwrap_or(600),
        }))
    }

    pub async fn poll_device(
        &self,
        registration: &ClientRegistration,
        device_code: &str,
    ) -> Result<DevicePoll, SsoError> {
        let fields = [
            ("grant_type", "urn:ietf:params:oauth:grant-type:device_code"),
            ("device_code", device_code),
        ];
        let discovery = self.discovery(&registration.issuer).await?;
        match self
            .post(
                registration,
                ClientAuth::Form,
                &discovery.token_endpoint,
                &fields,
            )
            .await
        {
            Ok(tokens) => self
                .grant(registration, &tokens, None)
                .await
                .map(|grant| DevicePoll::Done(Box::new(grant))),
            Err(Rejected { code, .. }) if code == "authorization_pending" => {
                Ok(DevicePoll::Pending)
            }
            Err(Rejected { code, .. }) if code == "slow_down" => Ok(DevicePoll::SlowDown),
            Err(error) => Err(error),
        }
    }

    /// Checks that the provider still accepts a user and fetches their current groups.
    pub async fn refresh(
        &self,
        registration: &ClientRegistration,
        subject: &str,
        refresh_token: &str,
    ) -> RefreshOutcome {
        let fields = [
            ("grant_type", "refresh_token"),
            ("refresh_token", refresh_token),
        ];
        let tokens = match self.request_tokens(registration, &fields).await {
            Ok(tokens) => tokens,
            Err(error) => {
                return RefreshOutcome {
                    identity: Err((error.verdict(), error)),
                    refresh_token: None,
                };
            }
        };
        let claims = self
            .claims(registration, &tokens, None, Some(subject))
            .await;
        let identity = claims.and_then(|claims| {
            if tokens["id_token"].is_null()
                && claims::claim(&claims, &registration.groups_claim).is_none()
            {
                return required(&tokens, "access_token").map(|_| None);
            }
            claims::parse_identity(registration, &claims).map(Some)
        });
        RefreshOutcome {
            // The provider has accepted the user, so an error from its other endpoints is no rejection.
            identity: identity.map_err(|error| (Verdict::Unrelated, error)),
            refresh_token: text(&tokens, "refresh_token").filter(|new| new != refresh_token),
        }
    }
}
