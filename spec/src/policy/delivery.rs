//! Delivery of notifications: the mail server's settings, and the record of a failure.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The OAuth client with which the platform logs in to the mail server (client credentials grant and XOAUTH2).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MailOAuth {
    /// HTTPS URL of the identity provider's token endpoint.
    pub token_url: String,
    /// Client id of the platform at the identity provider.
    pub client_id: String,
    /// Scope to request, such as `https://outlook.office365.com/.default`.
    pub scope: String,
}

/// The SMTP server of all e-mail channels.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MailSettings {
    pub host: String,
    pub port: u16,
    /// `starttls`, `tls` or `none`.
    pub security: String,
    pub from: String,
    /// User name, if the server requires authentication.
    pub user: Option<String>,
    /// Encrypted password, or client secret with `oauth`.
    pub sealed_password: Vec<u8>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oauth: Option<MailOAuth>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveryFailure {
    /// Time of the first failed attempt to deliver the message.
    pub since_us: u64,
    pub error: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub give_up: Option<GiveUp>,
}

/// The consequence of a permanent delivery error.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum GiveUp {
    /// The message is dropped.
    Message,
    /// The channel keeps its notices, but sends nothing while it has this revision.
    Channel(u64),
}
