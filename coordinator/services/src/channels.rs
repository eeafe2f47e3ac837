//! Converts stored, encrypted notification channels into `coordinator_delivery` destinations.

use crate::credentials::encryption::SecretCipher;
use crate::credentials::secrets::RandomError;
use coordinator_core::notifications::{Channel, ChannelMessage};
use coordinator_core::state::State;
use coordinator_delivery::{
    AllowedNetworks, DeliveryError, Destination, MailServer, Message, Notice, OAuthClient, Settings,
};
use platform_spec::{MailOAuth, TenantName};

pub use coordinator_delivery::Retry;

/// Label under which the mail password is encrypted. No run can request it, as secret names cannot contain `/`.
const PASSWORD_LABEL: &str = "notifications/mail-password";
const CHANNEL_LABEL: &str = "notifications/channel";

fn encrypt(cipher: &SecretCipher, label: &str, value: &str) -> Result<Vec<u8>, RandomError> {
    cipher.encrypt(&TenantName::default_tenant(), label, value)
}

fn decrypt(cipher: &SecretCipher, label: &str, ciphertext: &[u8]) -> Option<String> {
    String::from_utf8(cipher.decrypt(&TenantName::default_tenant(), label, ciphertext)?).ok()
}

pub fn encrypt_destination(
    cipher: &SecretCipher,
    destination: &Destination,
) -> Result<Vec<u8>, RandomError> {
    let text = serde_json::to_string(destination).expect("a destination always serializes");
    encrypt(cipher, CHANNEL_LABEL, &text)
}

pub fn encrypt_password(cipher: &SecretCipher, password: &str) -> Result<Vec<u8>, RandomError> {
    encrypt(cipher, PASSWORD_LABEL, password)
}

pub fn oauth_client(stored: MailOAuth) -> OAuthClient {
    OAuthClient {
        token_url: stored.token_url,
        client_id: stored.client_id,
        scope: stored.scope,
    }
}

/// Returns the delivery settings. Omits a mail server whose password was encrypted by another cluster.
pub fn settings(state: &State, cipher: &SecretCipher) -> Settings {
    let stored = state.notifications();
    let mail = stored.mail.as_ref().and_then(|mail| {
        let login = match &mail.user {
            Some(user) => Some((
                user.clone(),
                decrypt(cipher, PASSWORD_LABEL, &mail.sealed_password)?,
            )),
            None => None,
        };
        Some(MailServer {
            host: mail.host.clone(),
            port: mail.port,
            security: mail.security.clone(),
            from: mail.from.clone(),
            login,
            oauth: mail.oauth.clone().map(oauth_client),
        })
    });
    let allowed = AllowedNetworks::new(stored.allowed_networks.iter().map(String::as_str));
    Settings { allowed, mail }
}

/// A channel's destination and settings, copied so that delivery does not hold the state lock.
pub struct Receiver {
    destination: Option<Destination>,
    settings: Settings,
}

impl Receiver {
    pub fn new(state: &State, cipher: &SecretCipher, channel: &Channel) -> Self {
        let plaintext = decrypt(cipher, CHANNEL_LABEL, &channel.target.sealed);
        Self {
            destination: plaintext.and_then(|text| serde_json::from_str(&text).ok()),
            settings: settings(state, cipher),
        }
    }

    /// Tries once to deliver a message.
    pub async fn send(&self, message: &Message) -> Result<(), DeliveryError> {
        let destination = self.destination.as_ref().ok_or_else(|| {
            DeliveryError::new(
                "the channel's address was encrypted with the key of another cluster",
            )
            .hint("set the address again with: platform notifications add NAME --replace")
        })?;
        coordinator_delivery::deliver(destination, &self.settings, message).await
    }
}

pub fn message(stored: &ChannelMessage) -> Message {
    let notices = stored.notices.iter().map(|notice| Notice {
        at_us: notice.at_us,
        topic: notice.topic.as_str(),
        subject: notice.subject.clone(),
        title: notice.title.clone(),
        text: notice.text.clone(),
    });
    Message {
        key: stored.key.clone(),
        at_us: stored.at_us,
        dropped: stored.dropped,
        notices: notices.collect(),
    }
}
