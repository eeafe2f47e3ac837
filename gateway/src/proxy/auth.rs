//! Authenticates requests from the token cache, falling back to the coordinator.

use crate::core::{Caller, TokenHash, TokenStatus};
use crate::rejection::Rejection;
use crate::state::Shared;
use http::{HeaderMap, HeaderValue, header};
use std::sync::Arc;

/// Returns the request's caller. Fails if the token is missing, invalid or cannot be validated right now.
pub async fn authenticate(
    shared: &Arc<Shared>,
    headers: &HeaderMap,
) -> Result<Arc<Caller>, Rejection> {
    let bearer = headers.get(header::AUTHORIZATION);
    let Some((bearer, secret)) = bearer.and_then(|bearer| Some((bearer, bearer_token(bearer)?)))
    else {
        return Err(Rejection::unauthenticated(false));
    };
    let token: TokenHash = *blake3::hash(secret).as_bytes();
    let status = shared.token_cache().lookup(&token, shared.now_us());
    match status {
        TokenStatus::Valid {
            caller,
            needs_refresh,
        } => {
            if needs_refresh {
                let (shared, bearer) = (Arc::clone(shared), bearer.clone());
                tokio::spawn(async move { validate(&shared, token, &bearer).await });
            }
            Ok(caller)
        }
        TokenStatus::Rejected => Err(Rejection::unauthenticated(true)),
        TokenStatus::Unknown => {
            let Ok(_queue_permit) = shared.pending_auth.try_acquire() else {
                return Err(Rejection::overloaded(shared.config.max_requests));
            };
            let Ok(_permit) = shared.validations.acquire().await else {
                return Err(Rejection::auth_unavailable());
            };
            // Check the cache again: another request may have validated the token while this one waited.
            let mut status = shared.token_cache().lookup(&token, shared.now_us());
            if status == TokenStatus::Unknown {
                status = validate(shared, token, bearer).await;
            }
            match status {
                TokenStatus::Valid { caller, .. } => Ok(caller),
                TokenStatus::Rejected => Err(Rejection::unauthenticated(true)),
                TokenStatus::Unknown => Err(Rejection::auth_unavailable()),
            }
        }
    }
}

async fn validate(shared: &Shared, token: TokenHash, bearer: &HeaderValue) -> TokenStatus {
    let validation = shared.coordinator.whoami(bearer).await;
    shared
        .token_cache()
        .record(token, &validation, shared.now_us())
}

fn bearer_token(bearer: &HeaderValue) -> Option<&[u8]> {
    let (scheme, secret) = bearer.as_bytes().split_at_checked("bearer ".len())?;
    let secret = secret.trim_ascii();
    (scheme.eq_ignore_ascii_case(b"bearer ") && !secret.is_empty()).then_some(secret)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extracts_token_only_for_bearer_scheme() {
        for (header, expected) in [
            ("Bearer plt_1", Some("plt_1")),
            ("bearer  plt_1 ", Some("plt_1")),
            ("Basic plt_1", None),
            ("Bearer ", None),
            ("Bearer", None),
            ("", None),
        ] {
            let secret = bearer_token(&HeaderValue::from_static(header)).map(<[u8]>::to_vec);
            assert_eq!(
                secret,
                expected.map(|expected| expected.as_bytes().to_vec()),
                "{header:?}"
            );
        }
    }
}
