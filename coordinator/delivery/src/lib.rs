//! Sends notifications to webhooks and mail servers, at addresses that are allowed.
//!
//! [`deliver`] makes one try. Queues, order and repeats are the caller's. No error contains a URL's path, a secret or the
//! body of a response, so errors may be stored and shown.

mod addresses;
mod error;
mod mail;
mod message;
mod signature;
mod webhook;

pub use addresses::{AllowedNetworks, parse_network};
pub use error::DeliveryError;
pub use mail::MailServer;
pub use message::{Message, Notice};

use serde::{Deserialize, Serialize};
use signature::SigningKey;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Longest time for one try, with its name look-ups and redirects.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(20);

/// What administrators have set for all destinations.
#[derive(Default)]
pub struct Settings {
    /// Inner networks that webhooks may reach.
    pub allowed: AllowedNetworks,
    /// The server for e-mail.
    pub mail: Option<MailServer>,
}

impl Settings {
    fn mail_server(&self) -> Result<&MailServer, DeliveryError> {
        self.mail.as_ref().ok_or_else(|| {
            DeliveryError::new("the platform has no mail server")
                .hint("an administrator sets one with: platform notifications mail-server")
        })
    }
}

/// Where messages go. It holds secrets, so it has no `Debug`. It is stored sealed: its names may not change.
#[derive(Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Destination {
    /// An incoming webhook of Slack, or of a chat that takes the same JSON.
    Slack {
        /// Its URL.
        url: String,
    },
    /// A webhook that is signed as the Standard Webhooks specification says.
    Webhook {
        /// Its URL.
        url: String,
        /// The signing secret in base64, with or without `whsec_`.
        secret: String,
    },
    /// A mailbox.
    Email {
        /// Its address.
        address: String,
    },
}

impl Destination {
    /// Checks everything that can be checked without a connection. Returns the part that may be shown.
    ///
    /// # Errors
    ///
    /// It is malformed, its name does not resolve, its addresses are not allowed, or there is no mail server.
    pub async fn check(&self, settings: &Settings) -> Result<String, DeliveryError> {
        match self {
            Self::Slack { url } => with_timeout(webhook::check(url, &settings.allowed)).await,
            Self::Webhook { url, secret } => {
                SigningKey::parse(secret)?;
                with_timeout(webhook::check(url, &settings.allowed)).await
            }
            Self::Email { address } => {
                let address = mail::parse_address(address)?;
                settings.mail_server().map(|_| address.to_string())
            }
        }
    }
}

/// Tries once to deliver a message.
///
/// # Errors
///
/// The receiver has not confirmed it. It may have got it all the same.
pub async fn deliver(
    destination: &Destination,
    settings: &Settings,
    message: &Message,
) -> Result<(), DeliveryError> {
    let mut headers = vec![("webhook-id", message.key.clone())];
    let (url, body) = match destination {
        Destination::Email { address } => {
            return with_timeout(settings.mail_server()?.send(address, message)).await;
        }
        Destination::Slack { url } => (url, message.slack_json()),
        Destination::Webhook { url, secret } => {
            let body = message.webhook_json();
            // The time of this try and not of the message: receivers refuse old signatures as replays.
            let now = SystemTime::now().duration_since(UNIX_EPOCH);
            let now_s = now.unwrap_or_default().as_secs();
            let signature = SigningKey::parse(secret)?.sign(&message.key, now_s, &body);
            headers.push(("webhook-timestamp", now_s.to_string()));
            headers.push(("webhook-signature", signature));
            (url, body)
        }
    };
    with_timeout(webhook::post(url, &settings.allowed, &headers, body.into())).await
}

async fn with_timeout<T>(
    work: impl Future<Output = Result<T, DeliveryError>>,
) -> Result<T, DeliveryError> {
    let timeout_error =
        || DeliveryError::new(format!("timed out after {} s", DELIVERY_TIMEOUT.as_secs()));
    let result = tokio::time::timeout(DELIVERY_TIMEOUT, work).await;
    result.map_err(|_| timeout_error())?
}
