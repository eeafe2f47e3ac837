//! Who calls: the token is looked up here, and asked for at the coordinator where it is not known.

use crate::core::{Caller, Known, TokenHash};
use crate::rejection::Refusal;
use crate::state::Shared;
use http::{HeaderMap, HeaderValue, header};
use std::sync::Arc;

/// The caller behind a request's token.
///
/// # Errors
///
/// It has none, or one that opens nothing, or nobody can say so now.
pub async fn identify(shared: &Arc<Shared>, headers: &HeaderMap) -> Result<Arc<Caller>, Refusal> {
    let bearer = headers.get(header::AUTHORIZATION);
    let Some((bearer, secret)) = bearer.and_then(|bearer| Some((bearer, secret(bearer)?))) else {
        return Err(Refusal::unauthenticated(false));
    };
    let token: TokenHash = *blake3::hash(secret).as_bytes();
    let known = shared.callers().look(&token, shared.now_us());
    match known {
        Known::Good { caller, ask_again } => {
            if ask_again {
                let (shared, bearer) = (Arc::clone(shared), bearer.clone());
                tokio::spawn(async move { ask(&shared, token, &bearer).await });
            }
            Ok(caller)
        }
        Known::Refused => Err(Refusal::unauthenticated(true)),
        Known::Unknown => {
            let Ok(_place) = shared.unidentified.try_acquire() else {
                return Err(Refusal::full(shared.config.most_requests));
            };
            let Ok(_room) = shared.asking.acquire().await else {
                return Err(Refusal::unknown_caller());
            };
            // Whoever asked before may have been told.
            let mut known = shared.callers().look(&token, shared.now_us());
            if known == Known::Unknown {
                known = ask(shared, token, bearer).await;
            }
            match known {
                Known::Good { caller, .. } => Ok(caller),
                Known::Refused => Err(Refusal::unauthenticated(true)),
                Known::Unknown => Err(Refusal::unknown_caller()),
            }
        }
    }
}

async fn ask(shared: &Shared, token: TokenHash, bearer: &HeaderValue) -> Known {
    let verdict = shared.coordinator.whoami(bearer).await;
    shared.callers().learn(token, &verdict, shared.now_us())
}

/// The secret of an `Authorization: Bearer` header.
fn secret(bearer: &HeaderValue) -> Option<&[u8]> {
    let (scheme, secret) = bearer.as_bytes().split_at_checked("bearer ".len())?;
    let secret = secret.trim_ascii();
    (scheme.eq_ignore_ascii_case(b"bearer ") && !secret.is_empty()).then_some(secret)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_comes_with_its_scheme() {
        for (header, expected) in [
            ("Bearer plt_1", Some("plt_1")),
            ("bearer  plt_1 ", Some("plt_1")),
            ("Basic plt_1", None),
            ("Bearer ", None),
            ("Bearer", None),
            ("", None),
        ] {
            let secret = secret(&HeaderValue::from_static(header)).map(<[u8]>::to_vec);
            assert_eq!(
                secret,
                expected.map(|expected| expected.as_bytes().to_vec()),
                "{header:?}"
            );
        }
    }
}
