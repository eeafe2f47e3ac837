//! Notification channels and their shared settings.

use platform_spec::MailOAuth;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A notification channel. The URL and secret are stored encrypted and never returned.
#[derive(Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ChannelRequest {
    /// `slack`, `teams`, `webhook` or `email`.
    pub kind: String,
    /// URL of the webhook, or e-mail address.
    pub address: String,
    /// With `webhook`: the signing secret, 24 to 64 bytes in base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<String>,
    /// Any of `run-ended`, `budget`, `approval`, `drift`, `node`, `report`, `help`, `buddy` and `outage`. If empty, a
    /// user gets all except `node` and `report`, and the platform team all except `run-ended` and `buddy`.
    #[serde(default)]
    pub topics: Vec<String>,
    /// Whether to replace an existing channel with this name. Pending notifications are preserved.
    #[serde(default)]
    pub replace: bool,
}

/// A notification channel and its delivery status.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ChannelView {
    /// Name of the channel.
    pub name: String,
    /// `team` for the platform team, or a user with their tenant: `ana@nlp`.
    pub owner: String,
    /// `slack`, `teams`, `webhook` or `email`.
    pub kind: String,
    /// Host of the URL, or the e-mail address.
    pub to: String,
    /// Subscribed topics.
    pub topics: Vec<String>,
    /// `idle`, `sending`, `failing`, `rejected` (the last message was dropped), `disabled` (the destination is gone), or
    /// `no-access` (the owner has lost access, and gets no new notifications).
    pub state: String,
    /// Number of pending notifications.
    pub waiting: usize,
    /// Number of notifications dropped from a full queue or after a rejection. Resets once a message has reported it.
    pub dropped: u64,
    /// Time of the last delivery, in microseconds since 1970.
    pub delivered_us: Option<u64>,
    /// Time at which deliveries started failing, in microseconds since 1970.
    pub failing_since_us: Option<u64>,
    /// Error from the last delivery attempt.
    pub error: Option<String>,
}

/// Notification channels.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ChannelList {
    /// The channels, oldest first.
    pub channels: Vec<ChannelView>,
}

/// The result of sending a test message.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ChannelTest {
    /// Key of the message.
    pub key: String,
    /// Delivery error. Absent on success.
    pub error: Option<String>,
    /// Suggested fix for the error.
    pub hint: Option<String>,
}

/// The SMTP server of e-mail channels. The request replaces all of its settings.
#[derive(Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MailServerRequest {
    /// Host name or address.
    pub host: String,
    /// SMTP port. Defaults to 587 with `starttls`, 465 with `tls` and 25 with `none`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// `starttls`, `tls` or `none`.
    pub security: String,
    /// Sender: `ml@example.com` or `ML platform <ml@example.com>`.
    pub from: String,
    /// User name, if the server needs a login.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// SMTP password, or the client secret with `oauth`. Stored encrypted and never returned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password: Option<String>,
    /// Log in with OAuth instead of a password.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oauth: Option<MailOAuth>,
}

/// The SMTP server of e-mail channels.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct MailServerView {
    /// Host name or address.
    pub host: String,
    /// SMTP port.
    pub port: u16,
    /// `starttls`, `tls` or `none`.
    pub security: String,
    /// Sender of the messages.
    pub from: String,
    /// User name, if the server needs a login.
    pub user: Option<String>,
    /// The OAuth client, if the login uses one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oauth: Option<MailOAuth>,
}

/// A change to the private networks that webhooks may reach.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NetworkRequest {
    /// An address, or a network in CIDR notation.
    pub network: String,
    /// Whether to allow the network.
    pub allowed: bool,
}

/// The settings that all channels share.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NotificationSettings {
    /// SMTP server. If absent, email cannot be sent.
    pub mail: Option<MailServerView>,
    /// Private networks that webhooks may reach, in CIDR notation.
    pub allowed_networks: Vec<String>,
}
