//! Signs webhooks by the symmetric scheme `v1` of the Standard Webhooks specification, so that receivers can verify
//! them with its libraries.

use crate::error::DeliveryError;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::hmac;

pub struct SigningKey(hmac::Key);

impl SigningKey {
    /// Parses a signing secret: 24 to 64 bytes in base64, with or without the prefix `whsec_`.
    pub fn parse(secret: &str) -> Result<Self, DeliveryError> {
        // Remove whitespace, because base64 tools wrap long lines.
        let secret: String = secret.split_whitespace().collect();
        let bytes = STANDARD.decode(secret.strip_prefix("whsec_").unwrap_or(&secret));
        match bytes {
            Ok(bytes) if (24..=64).contains(&bytes.len()) => {
                Ok(Self(hmac::Key::new(hmac::HMAC_SHA256, &bytes)))
            }
            _ => Err(DeliveryError::new(
                "the signing secret must be 24 to 64 bytes, encoded as base64",
            )
            .hint("generate one with: openssl rand -base64 32")),
        }
    }

    /// Returns the value of the `webhook-signature` header.
    pub fn sign(&self, id: &str, timestamp_s: u64, body: &str) -> String {
        let tag = hmac::sign(&self.0, format!("{id}.{timestamp_s}.{body}").as_bytes());
        format!("v1,{}", STANDARD.encode(tag))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signature_matches_reference_libraries() {
        let key = SigningKey::parse("whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw\r\n").unwrap();
        let (id, body) = ("msg_p5jXN8AQM9LWM0D4loKWxJek", r#"{"test": 2432232314}"#);
        assert_eq!(
            key.sign(id, 1_614_265_330, body),
            "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE="
        );
    }

    #[test]
    fn rejects_invalid_secret_without_leaking_it() {
        for secret in ["c2hvcnQ=", "correct-horse-battery-staple-and-more"] {
            let error = SigningKey::parse(secret).err().unwrap();
            assert!(!format!("{error:?}").contains(secret));
        }
    }
}
