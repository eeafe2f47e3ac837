//! Validates ID tokens (OpenID Connect Core, section 3.1.3.7).
//!
//! `openidconnect` checks the signature only. Its token type fails to parse if any standard claim has an unexpected JSON
//! type, and providers send such claims (`updated_at`, `address`, `amr`), which the platform never reads.

use crate::ClientRegistration;
use crate::SsoError::{self, Invalid};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use openidconnect::core::{CoreJsonWebKeySet, CoreJwsSigningAlgorithm};
use openidconnect::{JsonWebKey as _, JwsSigningAlgorithm as _};
use serde::Deserialize;
use serde_json::{Map, Value};
use std::error::Error;
use std::time::UNIX_EPOCH;

/// Google documents that its tokens may name this issuer without the scheme.
const GOOGLE: &str = "https://accounts.google.com";

#[derive(Deserialize)]
struct Header {
    alg: CoreJwsSigningAlgorithm,
    kid: Option<String>,
    typ: Option<String>,
    crit: Option<Value>,
}

/// Verifies an ID token's signature, issuer, audience, expiry and nonce (if one was sent) and returns its claims.
pub(crate) fn verify(
    registration: &ClientRegistration,
    keys: Value,
    id_token: &str,
    nonce: Option<&str>,
) -> Result<Value, SsoError> {
    let invalid = |reason: String| Invalid(format!("invalid ID token from the provider: {reason}"));
    let claims = signed_claims(keys, id_token).map_err(|error| invalid(error.to_string()))?;
    let now_s = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    check_claims(registration, &claims, nonce, now_s).map_err(invalid)?;
    Ok(claims)
}

fn signed_claims(keys: Value, id_token: &str) -> Result<Value, Box<dyn Error>> {
    let [header, payload, signature] = Vec::from_iter(id_token.split('.'))[..] else {
        return Err("it is not a signed JWT; encrypted tokens are not supported".into());
    };
    let message = format!("{header}.{payload}");
    let decode = |part: &str| BASE64_URL_SAFE_NO_PAD.decode(part);
    let Header {
        alg,
        kid,
        typ,
        crit,
    } = serde_json::from_slice(&decode(header)?)?;
    let typ = typ.as_deref().unwrap_or("jwt").to_lowercase();
    if crit.is_some() || !matches!(typ.trim_start_matches("application/"), "jwt" | "jose") {
        return Err("its header has an unsupported `typ` or `crit`".into());
    }
    if alg == CoreJwsSigningAlgorithm::None || alg.uses_shared_secret() {
        return Err("it needs a public-key signature, such as RS256".into());
    }
    let (keys, signature): (CoreJsonWebKeySet, _) =
        (serde_json::from_value(keys)?, decode(signature)?);
    let mut candidates = keys
        .keys()
        .iter()
        .filter(|key| kid.is_none() || key.key_id().map(|id| id.as_str()) == kid.as_deref());
    if !candidates.any(|key| {
        key.verify_signature(&alg, message.as_bytes(), &signature)
            .is_ok()
    }) {
        return Err("its signature matches none of the provider's keys".into());
    }
    let claims: Map<String, Value> = serde_json::from_slice(&decode(payload)?)?;
    Ok(claims.into())
}

/// Reads a number of seconds, which some providers send as a string or with a fraction.
pub(crate) fn seconds(value: &Value) -> Option<u64> {
    let number = value.as_f64().map(|number| number as u64);
    number.or_else(|| value.as_str()?.parse().ok())
}

fn check_claims(
    registration: &ClientRegistration,
    claims: &Value,
    nonce: Option<&str>,
    now_s: u64,
) -> Result<(), String> {
    let (issuer, client) = (
        registration.issuer.as_str(),
        registration.client_id.as_str(),
    );
    let [iss, aud, azp, exp] = ["iss", "aud", "azp", "exp"].map(|name| &claims[name]);
    let audiences = aud
        .as_array()
        .map_or(std::slice::from_ref(aud), Vec::as_slice);
    let is_from_issuer = iss == issuer || issuer == GOOGLE && iss == "accounts.google.com";
    if !is_from_issuer {
        Err(format!("its issuer is {iss}, not {issuer:?}"))
    } else if !audiences.iter().any(|audience| audience == client) {
        Err(format!("its audience is {aud}, not {client:?}"))
    } else if audiences.len() > 1 && !azp.is_null() && azp != client {
        Err(format!("it was issued to the client {azp}, not {client:?}"))
    } else if seconds(exp).is_none_or(|expires_s| expires_s <= now_s) {
        Err(format!(
            "it expired at {exp}, and the coordinator's time is {now_s}"
        ))
    } else if nonce.is_some_and(|sent| claims["nonce"] != sent) {
        Err("the nonce belongs to another login".to_owned())
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// A P-256 public key, and a token that it verifies, whose `address` and `amr` have non-standard types.
    const KEY: [&str; 2] = [
        "DsDpwsmU6KhTvhuwUmHetBNualXC7M3wr1SEDSvtyww",
        "DRrgeMFkufVi17Qh9hjTwUWW0yFajN818XZU7y5Q-kI",
    ];
    const TOKEN: [&str; 3] = [
        "eyJhbGciOiJFUzI1NiJ9",
        "eyJzdWIiOiIxIiwiYWRkcmVzcyI6IlBvcnRvIiwiYW1yIjoicHdkIn0",
        "29UTNry0fUX2-equ01-tILMyiKwT96k3WyIZNCC-bI_gpjYTeaVMLJ3l9xCPIMPkXnHNeqj6wfU3zD1erwzzLw",
    ];

    #[test]
    fn accepts_only_the_providers_signature() {
        let read = |parts: [&str; 3]| {
            let key = json!({"kty": "EC", "crv": "P-256", "x": KEY[0], "y": KEY[1]});
            let keys = json!({"keys": [{"kty": "oct", "k": "AAAA"}, key]});
            signed_claims(keys, &parts.join(".")).map_err(|error| error.to_string())
        };
        assert_eq!(read(TOKEN).unwrap()["address"], "Porto");
        let [header, payload, signature] = TOKEN;
        let part = |value: Value| BASE64_URL_SAFE_NO_PAD.encode(value.to_string());
        let altered = read([header, &part(json!({"sub": "2"})), signature]);
        assert!(altered.unwrap_err().contains("matches none"));
        for (header, reason) in [
            (json!({"alg": "none"}), "public-key"),
            (json!({"alg": "HS256"}), "public-key"),
            (json!({"alg": "RS256"}), "matches none"),
            (json!({"alg": "ES256", "typ": "at+jwt"}), "unsupported"),
            (json!({"alg": "ES256", "crit": ["b64"]}), "unsupported"),
        ] {
            let error = read([&part(header), payload, signature]).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
    }

    #[test]
    fn checks_issuer_audience_expiry_and_nonce() {
        let registration = ClientRegistration {
            issuer: "https://id.example".to_owned(),
            client_id: "ml".to_owned(),
            ..ClientRegistration::default()
        };
        for (name, value, is_valid) in [
            ("aud", json!("ml"), true),
            ("aud", json!(["api"]), false),
            ("aud", Value::Null, false),
            ("azp", json!("ml"), true),
            ("azp", json!("api"), false),
            ("iss", json!("accounts.google.com"), false),
            ("exp", json!("101"), true),
            ("exp", json!(100), false),
            ("exp", Value::Null, false),
            ("nonce", json!("other"), false),
            ("nonce", Value::Null, false),
        ] {
            let mut claims = json!({"iss": "https://id.example", "aud": ["api", "ml"], "exp": 101.5, "nonce": "n"});
            claims[name] = value;
            let result = check_claims(&registration, &claims, Some("n"), 100);
            assert_eq!(result.is_ok(), is_valid, "{claims}: {result:?}");
        }
    }
}
