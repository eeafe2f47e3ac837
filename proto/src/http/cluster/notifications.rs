//! Channels of notifications, and the settings that they share.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A channel of notifications. URL and secret are stored encrypted, and never shown again.
#[derive(Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ChannelRequest {
    /// `slack`, `webhook` or `email`.
    pub kind: String,
    /// URL of the webhook, or e-mail address.
    pub address: String,
    /// With `webhook`: the signing secret, 24 to 64 bytes in base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<String>,
    /// Any of `run-ended`, `budget`, `approval`, `drift`, `node`, `report`, `help` and `buddy`. Empty: for a user all but
    /// `node` and `report`, for the platform team all but `run-ended` and `buddy`.
    #[serde(default)]
    pub topics: Vec<String>,
    /// Whether to replace a channel of this name. It keeps what it has not delivered yet.
    #[serde(default)]
    pub replace: bool,
}

/// A channel of notifications, and how its delivery goes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ChannelView {
    /// Name of the channel.
    pub name: String,
    /// `team` for the platform team, or a user with their tenant: `ana@nlp`.
    pub owner: String,
    /// `slack`, `webhook` or `email`.
    pub kind: String,
    /// Host of the URL, or the e-mail address.
    pub to: String,
    /// Topics that it subscribes to.
    pub topics: Vec<String>,
    /// `idle`, `sending`, `failing`, or `no-access` if its owner has no access any more and it gets nothing new.
    pub state: String,
    /// Notifications that are not delivered yet.
    pub waiting: usize,
    /// Notifications that were dropped because the queue was full. It is 0 again when the receiver has been told.
    pub dropped: u64,
    /// Time of the last delivery, in microseconds since 1970.
    pub delivered_us: Option<u64>,
    /// Since when deliveries fail, in microseconds since 1970.
    pub failing_since_us: Option<u64>,
    /// Why the last try has failed.
    pub error: Option<String>,
}

/// Channels of notifications.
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
    /// Why it was not delivered. Absent: the receiver has accepted it.
    pub error: Option<String>,
    /// What to do about the error.
    pub hint: Option<String>,
}

/// The SMTP server of e-mail channels. The request replaces all of its settings.
#[derive(Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MailServerRequest {
    /// Host name or address.
    pub host: String,
    /// Port. Absent: 587 with `starttls`, 465 with `tls`, 25 with `none`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// `starttls`, `tls` or `none`.
    pub security: String,
    /// Sender: `ml@example.com` or `ML platform <ml@example.com>`.
    pub from: String,
    /// User name, if the server needs a login.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// Password of that user. It is stored encrypted, and never shown again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password: Option<String>,
}

/// The SMTP server of e-mail channels.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct MailServerView {
    /// Host name or address.
    pub host: String,
    /// Its port.
    pub port: u16,
    /// `starttls`, `tls` or `none`.
    pub security: String,
    /// Sender of the messages.
    pub from: String,
    /// User name, if the server needs a login.
    pub user: Option<String>,
}

/// A change of the inner networks that webhooks may reach.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NetworkRequest {
    /// An address, or a network in CIDR notation.
    pub network: String,
    /// Whether it is allowed from now on.
    pub allowed: bool,
}

/// The settings that all channels share.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NotificationSettings {
    /// The SMTP server. Absent: e-mail cannot be sent.
    pub mail: Option<MailServerView>,
    /// Inner networks that webhooks may reach, in CIDR notation.
    pub allowed_networks: Vec<String>,
}
