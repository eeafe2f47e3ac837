//! Logins that are under way.
//!
//! The coordinator stores none: whoever begins one holds its ticket, sealed, in a cookie or in the memory of
//! `platform login`. So anonymous callers cannot fill a table, a login survives a change of leader, and a `state` or `code`
//! seen in an address is useless without the ticket.

use super::error::ApiError;
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use coordinator_services::credentials::sso::{Sealed, SignOnClient};
use coordinator_sso::CodeSecrets;
use platform_spec::SignOnSettings;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio::sync::{Semaphore, SemaphorePermit};

/// Requests to the provider that anonymous callers can cause at a time.
const MOST_AT_ONCE: usize = 32;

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
pub fn start_again(message: impl Into<String>) -> ApiError {
    ApiError::invalid(message).hint("begin the login again")
}

impl Ticket {
    /// The ticket as its holder gets it.
    pub fn seal(
        &self,
        client: &SignOnClient,
        settings: &SignOnSettings,
    ) -> Result<String, ApiError> {
        let text = serde_json::to_string(self).expect("text and numbers are JSON");
        Ok(BASE64_URL_SAFE_NO_PAD.encode(client.close(settings, Sealed::Ticket, &text)?))
    }

    /// Reads a ticket that this cluster has sealed and that has not expired.
    pub fn open(
        client: &SignOnClient,
        settings: &SignOnSettings,
        text: &str,
        now_us: u64,
    ) -> Result<Self, ApiError> {
        let sealed = BASE64_URL_SAFE_NO_PAD.decode(text).ok();
        let opened = sealed.and_then(|sealed| client.open(settings, Sealed::Ticket, &sealed));
        let ticket: Option<Self> = opened.and_then(|text| serde_json::from_str(&text).ok());
        let ticket = ticket.filter(|ticket| ticket.until_us > now_us);
        ticket.ok_or_else(|| start_again("this login was not begun here, or has expired"))
    }
}

/// Limits what tickets can cause: each is used once, and few at a time.
pub struct Logins {
    /// States of logins that are being completed or have been, with their expiry. A new leader starts without them, and
    /// relies on the provider to accept a code only once.
    used: Mutex<HashMap<String, u64>>,
    requests: Semaphore,
}

impl Default for Logins {
    fn default() -> Self {
        Self {
            used: Mutex::default(),
            requests: Semaphore::new(MOST_AT_ONCE),
        }
    }
}

/// The sole right to complete a login. Unless it is spent, dropping it lets the ticket be tried again.
pub(crate) struct Claim<'a> {
    logins: &'a Logins,
    state: Option<&'a str>,
}

impl Claim<'_> {
    /// The provider has accepted the login.
    pub fn spend(mut self) {
        self.state = None;
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        if let Some(state) = self.state {
            self.logins.used().remove(state);
        }
    }
}

impl Logins {
    fn used(&self) -> MutexGuard<'_, HashMap<String, u64>> {
        self.used.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Permission to ask the provider.
    pub fn permit(&self) -> Result<SemaphorePermit<'_>, ApiError> {
        self.requests.try_acquire().map_err(|_| {
            ApiError::unavailable(format!(
                "{MOST_AT_ONCE} logins are waiting for the provider"
            ))
            .hint("try again in a moment")
        })
    }

    /// Refuses a ticket that is in use or spent. The provider must not see a code twice: it would revoke the first login.
    pub(crate) fn claim<'a>(
        &'a self,
        ticket: &'a Ticket,
        now_us: u64,
    ) -> Result<Claim<'a>, ApiError> {
        let mut used = self.used();
        used.retain(|_, until_us| *until_us > now_us);
        match used.insert(ticket.state.clone(), ticket.until_us) {
            Some(_) => Err(start_again("this login has been used already")),
            None => Ok(Claim {
                logins: self,
                state: Some(&ticket.state),
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use coordinator_services::credentials::encryption::Seal;

    fn ticket() -> Ticket {
        let device_code = "code".to_owned();
        Ticket {
            state: "state".to_owned(),
            until_us: 100,
            flow: Flow::Device { device_code },
        }
    }

    #[test]
    fn a_ticket_opens_until_it_expires_and_only_for_the_same_provider() {
        let folder = tempfile::tempdir().unwrap();
        let client = SignOnClient::new(Seal::of(None, folder.path()).unwrap());
        let settings = |issuer: &str| SignOnSettings {
            issuer: issuer.to_owned(),
            ..SignOnSettings::default()
        };
        let sealed = ticket().seal(&client, &settings("one")).unwrap();
        let opens = |issuer, text: &str, now_us| {
            Ticket::open(&client, &settings(issuer), text, now_us).is_ok()
        };
        assert!(opens("one", &sealed, 99));
        assert!(!opens("one", &sealed, 100));
        assert!(!opens("other", &sealed, 99));
        assert!(!opens("one", &sealed[4..], 99));
    }

    #[test]
    fn only_spent_tickets_are_remembered_and_requests_are_limited() {
        let (logins, ticket) = (Logins::default(), ticket());
        let first = logins.claim(&ticket, 0).unwrap();
        assert!(logins.claim(&ticket, 0).is_err());
        drop(first);
        assert!(logins.used().is_empty());
        logins.claim(&ticket, 0).unwrap().spend();
        assert!(logins.claim(&ticket, 99).is_err());
        let permits: Vec<_> = std::iter::from_fn(|| logins.permit().ok()).collect();
        assert_eq!(permits.len(), MOST_AT_ONCE);
    }
}
