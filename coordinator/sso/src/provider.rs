//! OIDC flows: discovery, browser login, device login and refresh.

use crate::ClientRegistration;
use crate::SsoError::{self, Invalid, Rejected};
use crate::claims::{self, SsoIdentity};
use crate::requests::{ProviderHttpClient, endpoint};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use openidconnect::url::{Url, form_urlencoded};
use openidconnect::{Nonce, PkceCodeChallenge};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

const DISCOVERY_TTL: Duration = Duration::from_secs(300);
/// Scopes to request if supported. Some providers reject a login that requests an unknown scope.
const DESIRED_SCOPES: [&str; 4] = ["profile", "email", "groups", "offline_access"];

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
    pub identity: SsoIdentity,
    pub refresh_token: Option<String>,
}

/// The state of a device login.
pub enum DevicePoll {
    /// The user has not responded yet.
    Pending,
    /// The login is still pending, and the client must poll less often.
    SlowDown,
    Done(Grant),
}

/// The result of checking a user's identity again with their refresh token.
pub struct RefreshOutcome {
    pub identity: Result<SsoIdentity, SsoError>,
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
    Vec::from_iter(["openid"].into_iter().chain(others)).join(" ")
}

impl Provider {
    /// Fetches the OIDC discovery document of `issuer`, and returns the `DESIRED_SCOPES` that the provider supports.
    pub async fn probe(&self, issuer: &str) -> Result<Vec<String>, SsoError> {
        let discovery = self.discover(issuer).await?;
        let offered = discovery.scopes_supported.as_ref();
        let useful = DESIRED_SCOPES.into_iter().map(str::to_owned);
        Ok(useful
            .filter(|scope| offered.is_none_or(|offered| offered.contains(scope)))
            .collect())
    }

    async fn discover(&self, issuer: &str) -> Result<Arc<DiscoveryDocument>, SsoError> {
        let base = issuer.trim_end_matches('/');
        let url = endpoint(issuer, &format!("{base}/.well-known/openid-configuration"))?;
        let document = self.http.send(&url, None, None).await?;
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

    async fn post(
        &self,
        registration: &ClientRegistration,
        discovery: &DiscoveryDocument,
        url: &str,
        fields: &[(&str, &str)],
    ) -> Result<Value, SsoError> {
        let url = endpoint(&registration.issuer, url)?;
        let methods = &discovery.token_endpoint_auth_methods_supported;
        let supports_basic =
            methods.is_empty() || methods.iter().any(|one| one == "client_secret_basic");
        let (id, mut fields) = (registration.client_id.as_str(), fields.to_vec());
        fields.push(("client_id", id));
        let mut authorization = None;
        match &registration.client_secret {
            Some(secret) if supports_basic => {
                // RFC 6749, section 2.3.1: form-encode the client id and secret before using them for Basic auth.
                let encoded = |text: &str| {
                    String::from_iter(form_urlencoded::byte_serialize(text.as_bytes()))
                };
                let login = format!("{}:{}", encoded(id), encoded(secret));
                authorization = Some(format!("Basic {}", BASE64_STANDARD.encode(login)));
            }
            Some(secret) => fields.push(("client_secret", secret)),
            None => {}
        }
        let form = form_urlencoded::Serializer::new(String::new())
            .extend_pairs(fields)
            .finish();
        self.http.send(&url, authorization, Some(form)).await
    }

    async fn request_tokens(
        &self,
        registration: &ClientRegistration,
        fields: &[(&str, &str)],
    ) -> Result<Value, SsoError> {
        let discovery = self.discovery(&registration.issuer).await?;
        self.post(registration, &discovery, &discovery.token_endpoint, fields)
            .await
    }

    /// Extracts the identity from a token response. Only a refresh, where `subject` is known, may omit the ID token.
    async fn identity(
        &self,
        registration: &ClientRegistration,
        tokens: &Value,
        nonce: Option<&str>,
        subject: Option<&str>,
    ) -> Result<SsoIdentity, SsoError> {
        let issuer = &registration.issuer;
        let discovery = self.discovery(issuer).await?;
        let mut claims = match subject {
            Some(subject) if tokens["id_token"].is_null() => serde_json::json!({ "sub": subject }),
            _ => {
                // Fetch the keys every time, so that key rotation needs no special handling.
                let url = endpoint(issuer, &discovery.jwks_uri)?;
                let keys = self.http.send(&url, None, None).await?;
                claims::verify(registration, keys, &required(tokens, "id_token")?, nonce)?
            }
        };
        let subject_mismatch =
            || Invalid("the identity provider's response is for a different user".to_owned());
        if subject.is_some_and(|subject| claims["sub"] != subject) {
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
            if userinfo["sub"] != claims["sub"] {
                return Err(subject_mismatch());
            }
            for (name, value) in userinfo.as_object().into_iter().flatten() {
                if claims.get(name).is_none() {
                    claims[name] = value.clone();
                }
            }
        }
        claims::parse_identity(registration, &claims)
    }

    async fn grant(
        &self,
        registration: &ClientRegistration,
        tokens: &Value,
        nonce: Option<&str>,
    ) -> Result<Grant, SsoError> {
        Ok(Grant {
            identity: self.identity(registration, tokens, nonce, None).await?,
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
        let response = self
            .post(registration, &discovery, url, &[("scope", &scope)])
            .await?;
        let complete = text(&response, "verification_uri_complete");
        let page = complete.map_or_else(|| required(&response, "verification_uri"), Ok)?;
        Ok(Some(DeviceLogin {
            device_code: required(&response, "device_code")?,
            user_code: required(&response, "user_code")?,
            url: endpoint(&registration.issuer, &page)?.into(),
            interval_s: response["interval"].as_u64().unwrap_or(5),
            expires_in_s: response["expires_in"].as_u64().unwrap_or(600),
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
        match self.request_tokens(registration, &fields).await {
            Ok(tokens) => self
                .grant(registration, &tokens, None)
                .await
                .map(DevicePoll::Done),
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
        match self.request_tokens(registration, &fields).await {
            Ok(tokens) => RefreshOutcome {
                identity: self
                    .identity(registration, &tokens, None, Some(subject))
                    .await,
                refresh_token: text(&tokens, "refresh_token").filter(|new| new != refresh_token),
            },
            Err(error) => RefreshOutcome {
                identity: Err(error),
                refresh_token: None,
            },
        }
    }
}
