//! Logins that are under way.
//!
//! The coordinator stores none: whoever begins one holds its ticket, sealed, in a cookie or in the memory of
//! `platform login`. So anonymous callers cannot fill a table, a login survives a change of leader, and a `state` or `code`
//! seen in an address is useless without the ticket.

use super::error::ApiError;
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use coordinator_services::credentials::sso::{SsoClient, SsoSecretKind};
use coordinator_sso::CodeSecrets;
use platform_spec::SignOnSettings;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio::sync::{Semaphore, SemaphorePermit};

/// Requests to the provider that anonymous callers can cause at a time.
const MAX_CONCURRENT_REQUESTS: usize = 32;

/// How a login is completed.
#[derive(Serialize, Deserialize)]
pub(crate) enum Flow {
    /// In the console, which then shows this page.
    Console { secrets: CodeSecrets, page: String },
    /// By a program that waits for the browser at a port of its machine.
    Program { secrets: CodeSecrets },
    /// By a program that polls.
    Device { device_code: String },
}

/// One login.
#[derive(Serialize, Deserialize)]
pub(crate) struct Ticket {
    /// Random. The provider sends it back with the code.
    pub state: String,
    /// When the login expires.
    pub until_us: u64,
    /// How it is completed.
    pub flow: Flow,
}

/// The refusal of a login that cannot be completed.
pub fn login_failed(message: impl Into<String>) -> ApiError {
    ApiError::invalid(message).hint("begin the login again")
}

impl Ticket {
    /// The ticket as its holder gets it.
    pub fn encrypt(
        &self,
        client: &SsoClient,
        settings: &SignOnSettings,
    ) -> Result<String, ApiError> {
        let text = serde_json::to_string(self).expect("tickets always serialize to JSON");
        Ok(
            BASE64_URL_SAFE_NO_PAD.encode(client.encrypt(
                settings,
                SsoSecretKind::Ticket,
                &text,
            )?),
        )
    }

    /// Reads a ticket that this cluster has sealed and that has not expired.
    pub fn decrypt(
        client: &SsoClient,
        settings: &SignOnSettings,
        text: &str,
        now_us: u64,
    ) -> Result<Self, ApiError> {
        let encrypted = BASE64_URL_SAFE_NO_PAD.decode(text).ok();
        let decrypted = encrypted
            .and_then(|encrypted| client.decrypt(settings, SsoSecretKind::Ticket, &encrypted));
        let ticket: Option<Self> = decrypted.and_then(|text| serde_json::from_str(&text).ok());
        let ticket = ticket.filter(|ticket| ticket.until_us > now_us);
        ticket.ok_or_else(|| login_failed("this login was not started here, or has expired"))
    }
}

/// Limits what tickets can cause: each is used once, and few at a time.
pub struct LoginLimiter {
    /// States of logins that are being completed or have been, with their expiry. A new leader starts without them, and
    /// relies on the provider to accept a code only once.
    used: Mutex<HashMap<String, u64>>,
    requests: Semaphore,
}

impl Default for LoginLimiter {
    fn default() -> Self {
        Self {
            used: Mutex::default(),
            requests: Semaphore::new(MAX_CONCURRENT_REQUESTS),
        }
    }
}

/// The sole right to complete a login. Unless it is spent, dropping it lets the ticket be tried again.
pub(crate) struct TicketClaim<'a> {
    logins: &'a LoginLimiter,
    state: Option<&'a str>,
}

impl TicketClaim<'_> {
    /// The provider has accepted the login.
    pub fn spend(mut self) {
        self.state = None;
    }
}

impl Drop for TicketClaim<'_> {
    fn drop(&mut self) {
        if let Some(state) = self.state {
            self.logins.used().remove(state);
        }
    }
}

impl LoginLimiter {
    fn used(&self) -> MutexGuard<'_, HashMap<String, u64>> {
        self.used.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Permission to ask the provider.
    pub fn permit(&self) -> Result<SemaphorePermit<'_>, ApiError> {
        self.requests.try_acquire().map_err(|_| {
            ApiError::unavailable(format!(
                "{MAX_CONCURRENT_REQUESTS} logins are waiting for the provider"
            ))
            .hint("try again in a moment")
        })
    }

    /// Refuses a ticket that is in use or spent. The provider must not see a code twice: it would revoke the first login.
    pub(crate) fn claim<'a>(
        &'a self,
        ticket: &'a Ticket,
        now_us: u64,
    ) -> Result<TicketClaim<'a>, ApiError> {
        let mut used = self.used();
        used.retain(|_, until_us| *until_us > now_us);
        match used.insert(ticket.state.clone(), ticket.until_us) {
            Some(_) => Err(login_failed("this login has been used already")),
            None => Ok(TicketClaim {
                logins: self,
                state: Some(&ticket.state),
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use coordinator_services::credentials::encryption::SecretCipher;

    fn ticket() -> Ticket {
        let device_code = "code".to_owned();
        Ticket {
            state: "state".to_owned(),
            until_us: 100,
            flow: Flow::Device { device_code },
        }
    }

    #[test]
    fn rejects_expired_truncated_or_wrong_provider_ticket() {
        let folder = tempfile::tempdir().unwrap();
        let client = SsoClient::new(SecretCipher::load(None, folder.path()).unwrap());
        let settings = |issuer: &str| SignOnSettings {
            issuer: issuer.to_owned(),
            ..SignOnSettings::default()
        };
        let encrypted = ticket().encrypt(&client, &settings("one")).unwrap();
        let decrypts = |issuer, text: &str, now_us| {
            Ticket::decrypt(&client, &settings(issuer), text, now_us).is_ok()
        };
        assert!(decrypts("one", &encrypted, 99));
        assert!(!decrypts("one", &encrypted, 100));
        assert!(!decrypts("other", &encrypted, 99));
        assert!(!decrypts("one", &encrypted[4..], 99));
    }

    #[test]
    fn prevents_ticket_reuse_and_limits_concurrent_requests() {
        let (logins, ticket) = (LoginLimiter::default(), ticket());
        let first = logins.claim(&ticket, 0).unwrap();
        assert!(logins.claim(&ticket, 0).is_err());
        drop(first);
        assert!(logins.used().is_empty());
        logins.claim(&ticket, 0).unwrap().spend();
        assert!(logins.claim(&ticket, 99).is_err());
        let permits: Vec<_> = std::iter::from_fn(|| logins.permit().ok()).collect();
        assert_eq!(permits.len(), MAX_CONCURRENT_REQUESTS);
    }
}
