//! Commands for notification channels, settings and delivery. URLs, secrets and message text are not audited.

use super::types::{
    Audience, Channel, ChannelKey, ChannelQueue, ChannelTarget, DeliveryFailure, GiveUp,
    MailSettings, Notice, Topic,
};
use crate::audit::Record;
use crate::state::{ApplyResult, CommandHandler, Event, State};
use coordinator_admission::{Rejection, RejectionKind};
use platform_spec::{DAY_US, OPERATIONS_LEVEL, PEOPLE_LEVEL, is_name};
use serde::{Deserialize, Serialize};

const MAX_CHANNELS: usize = 1_000;
const MAX_CHANNELS_PER_OWNER: usize = 10;
const MAX_NETWORKS: usize = 100;
/// How long deduplication keys are kept. More than a week, so that a weekly report is not sent twice.
const KEY_RETENTION_US: u64 = 8 * DAY_US;
const MAX_KEYS: usize = 20_000;
const MAX_KEY_BYTES: usize = 200;

fn changed() -> ApplyResult {
    Ok(vec![Event::NotificationsChanged])
}

/// Retries delivery on all channels immediately, because the new settings may fix failed deliveries.
fn settings_changed(state: &mut State) -> ApplyResult {
    for channel in &mut state.notifications.channels {
        channel.revision = state.index;
    }
    changed()
}

fn channel_name(state: &State, id: u64) -> Option<String> {
    let channel = state.notifications.channel(id);
    channel.map(|channel| channel.key.to_string())
}

/// Queue a notice on each of the audience's channels that subscribes to the notice's topic.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Notify {
    /// Deduplication key, valid for 8 days. Up to 200 bytes, and shown in the audit log.
    pub key: String,
    pub topic: Topic,
    pub to: Audience,
    /// One-line title, truncated to 200 bytes.
    pub title: String,
    /// Plain-text body, truncated to 30,000 bytes.
    pub text: String,
}

impl CommandHandler for Notify {
    fn feature_level(&self) -> u32 {
        self.topic.feature_level()
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        if !(1..=MAX_KEY_BYTES).contains(&self.key.len()) {
            let message = format!("invalid notification key length: {} bytes", self.key.len());
            return Err(Rejection::invalid(message).allowed(format!("1 to {MAX_KEY_BYTES}")));
        }
        let (now_us, used_keys) = (state.time_us, &mut state.notifications.taken_us);
        let is_retained = |at_us: u64| now_us - at_us <= KEY_RETENTION_US;
        if used_keys.get(&self.key).copied().is_some_and(is_retained) {
            return Ok(Vec::new());
        }
        used_keys.retain(|_, at_us| is_retained(*at_us));
        if used_keys.len() >= MAX_KEYS {
            let message = format!(
                "the limit of {MAX_KEYS} reports and requests within 8 days has been reached"
            );
            return Err(Rejection::refused(message).hint("try again later"));
        }
        used_keys.insert(self.key.clone(), now_us);
        let notice = Notice::new(now_us, self.topic, &self.key, &self.title, &self.text);
        state.notify_audience(&self.to, &notice);
        changed()
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.key.clone()
    }

    fn record(&self, _state: &State) -> Record {
        Record::default().with("topic", self.topic.as_str())
    }
}

/// Create a channel, or replace its destination and topics.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SetChannel {
    pub key: ChannelKey,
    pub target: ChannelTarget,
    pub topics: Vec<Topic>,
    /// Whether to replace an existing channel of this name, keeping its undelivered notices.
    pub replace: bool,
}

impl CommandHandler for SetChannel {
    fn feature_level(&self) -> u32 {
        let kind_level = match self.target.kind.as_str() {
            "teams" => OPERATIONS_LEVEL,
            _ => PEOPLE_LEVEL,
        };
        let topic_levels = self.topics.iter().map(|topic| topic.feature_level());
        topic_levels.fold(kind_level, u32::max)
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        let (ChannelKey { owner, name }, index) = (&self.key, state.index);
        if !is_name(name) {
            return Err(
                Rejection::invalid(format!("channel name {name:?} is not valid")).allowed(
                    "1 to 63 lower-case letters, digits, '-', '_' or '.', beginning with a letter or digit",
                ),
            );
        }
        let channels = &mut state.notifications.channels;
        if let Some(existing) = channels
            .iter_mut()
            .find(|existing| existing.key == self.key)
        {
            if !self.replace {
                let message = format!("{owner} already has a channel named {name}");
                return Err(Rejection::new(RejectionKind::Conflict, message)
                    .hint("choose another name, or change this channel with --replace"));
            }
            existing.target = self.target.clone();
            existing.topics.clone_from(&self.topics);
            existing.revision = index;
            return changed();
        }
        let own = channels
            .iter()
            .filter(|one| one.key.owner == *owner)
            .count();
        if own >= MAX_CHANNELS_PER_OWNER || channels.len() >= MAX_CHANNELS {
            let all = channels.len();
            return Err(Rejection::refused(format!(
                "too many channels: {owner} has {own} channels, and the platform has {all}"
            ))
            .allowed(format!(
                "{MAX_CHANNELS_PER_OWNER} per owner, {MAX_CHANNELS} in total"
            ))
            .hint("remove one with: platform notifications remove NAME"));
        }
        channels.push(Channel {
            id: index,
            key: self.key.clone(),
            target: self.target.clone(),
            topics: self.topics.clone(),
            revision: index,
            queue: ChannelQueue::default(),
        });
        changed()
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.key.to_string()
    }

    fn record(&self, _state: &State) -> Record {
        Record::default()
            .with("kind", &self.target.kind)
            .with("to", &self.target.shown)
            .with("topics", &self.topics)
    }
}

/// Remove a channel and its undelivered notices.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RemoveChannel {
    pub key: ChannelKey,
}

impl CommandHandler for RemoveChannel {
    fn feature_level(&self) -> u32 {
        PEOPLE_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        let id = state.notifications.channel_by_key(&self.key)?.id;
        state.notifications.channels.retain(|one| one.id != id);
        changed()
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.key.to_string()
    }

    fn record(&self, state: &State) -> Record {
        let channel = state.notifications.channel_by_key(&self.key).ok();
        Record::default().with("undelivered", &channel.map(|one| one.queue.undelivered()))
    }
}

/// Set or remove the SMTP server.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SetMailServer {
    /// New SMTP server settings. `None` removes the server.
    pub mail: Option<Box<MailSettings>>,
}

impl CommandHandler for SetMailServer {
    fn feature_level(&self) -> u32 {
        let oauth = self.mail.as_ref().and_then(|mail| mail.oauth.as_ref());
        oauth.map_or(PEOPLE_LEVEL, |_| OPERATIONS_LEVEL)
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.notifications.mail = self.mail.as_deref().cloned();
        settings_changed(state)
    }

    fn subject(&self, _events: &[Event]) -> String {
        let server = self.mail.as_ref();
        server.map_or("none".to_owned(), |one| {
            format!("{}:{}", one.host, one.port)
        })
    }

    fn record(&self, _state: &State) -> Record {
        self.mail.as_ref().map_or_else(Record::default, |mail| {
            Record::default()
                .with("security", &mail.security)
                .with("from", &mail.from)
                .with("user", &mail.user)
                .with("oauth", &mail.oauth)
        })
    }
}

/// Allow or forbid webhooks to a private network.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct AllowNetwork {
    /// Network in CIDR notation, without host bits.
    pub network: String,
    /// `true` to allow, `false` to forbid.
    pub is_allowed: bool,
}

impl CommandHandler for AllowNetwork {
    fn feature_level(&self) -> u32 {
        PEOPLE_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        let (network, allowed) = (&self.network, &mut state.notifications.allowed_networks);
        if self.is_allowed {
            if allowed.len() >= MAX_NETWORKS && !allowed.contains(network) {
                let message =
                    format!("the limit of {MAX_NETWORKS} allowed networks has been reached");
                return Err(
                    Rejection::refused(message).hint("replace several networks with a wider one")
                );
            }
            allowed.insert(network.clone());
        } else if !allowed.remove(network) {
            let message = format!("{network} is not in the list of allowed networks");
            return Err(Rejection::new(RejectionKind::NotFound, message)
                .hint("see the list with: platform notifications settings"));
        }
        settings_changed(state)
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.network.clone()
    }

    fn record(&self, _state: &State) -> Record {
        Record::default().with("is_allowed", &self.is_allowed)
    }
}

/// Batch a channel's queued notices into its next message, so that every delivery attempt sends the same content.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ComposeMessage {
    pub channel: u64,
}

impl CommandHandler for ComposeMessage {
    fn feature_level(&self) -> u32 {
        PEOPLE_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        let (index, now_us) = (state.index, state.time_us);
        let Some(channel) = state.notifications.channel_mut(self.channel) else {
            return Ok(Vec::new());
        };
        // Hash the time and target into the message key, since log indexes repeat across clusters and after a restore.
        let mut hasher = blake3::Hasher::new();
        hasher.update(format!("{index} {now_us} ").as_bytes());
        let hash = hasher.update(&channel.target.sealed).finalize().to_hex();
        match channel
            .queue
            .compose(format!("msg_{}", &hash[..32]), now_us)
        {
            true => changed(),
            false => Ok(Vec::new()),
        }
    }

    fn subject(&self, _events: &[Event]) -> String {
        format!("channel-{}", self.channel)
    }

    fn record(&self, state: &State) -> Record {
        Record::default().with("channel", &channel_name(state, self.channel))
    }
}

/// Record the result of a delivery attempt.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NoteDelivery {
    pub channel: u64,
    pub key: String,
    /// Delivery error, or `None` on success.
    pub error: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub give_up: Option<GiveUp>,
}

impl CommandHandler for NoteDelivery {
    fn feature_level(&self) -> u32 {
        self.give_up.map_or(PEOPLE_LEVEL, |_| OPERATIONS_LEVEL)
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        let now_us = state.time_us;
        let channel = state.notifications.channel_mut(self.channel);
        let queue = channel.map(|channel| &mut channel.queue).filter(|queue| {
            let sending = queue.sending.as_ref();
            sending.is_some_and(|message| message.key == self.key)
        });
        let Some(queue) = queue else {
            return Ok(Vec::new());
        };
        let since_us = queue.failure.as_ref().map_or(now_us, |one| one.since_us);
        let error = self.error.clone();
        queue.failure = error.map(|error| DeliveryFailure {
            since_us,
            error,
            give_up: self.give_up,
        });
        if self.error.is_none() {
            queue.sending = None;
            queue.delivered_us = Some(now_us);
        } else if self.give_up == Some(GiveUp::Message)
            && let Some(message) = queue.sending.take()
        {
            queue.dropped += message.dropped + message.notices.len() as u64;
        }
        changed()
    }

    fn subject(&self, _events: &[Event]) -> String {
        format!("channel-{}", self.channel)
    }

    fn record(&self, state: &State) -> Record {
        Record::default()
            .with("channel", &channel_name(state, self.channel))
            .with("key", &self.key)
            .with("error", &self.error)
            .with("give_up", &self.give_up)
    }
}
