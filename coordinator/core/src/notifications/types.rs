//! Notification channels and their queues.
//!
//! A notice describes one event. Queued notices are batched into messages. Each channel has at most one immutable
//! message in flight, so messages arrive in order and retries are identical.

use coordinator_admission::{Rejection, RejectionKind};
pub use platform_spec::{DeliveryFailure, GiveUp, MailSettings};
use platform_spec::{PEOPLE_LEVEL, PRODUCTION_LEVEL, TenantName, UserName};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;

/// Maximum queue size per channel, enough for about 15,000 notices. On overflow, the oldest notices are dropped.
pub const MAX_QUEUE_BYTES: usize = 2 * 1024 * 1024;
/// Size limit for the notices in one message. Slack truncates at 40,000 characters.
const MAX_MESSAGE_BYTES: usize = 32_000;
const MAX_TITLE_BYTES: usize = 200;
const MAX_TEXT_BYTES: usize = 30_000;
/// Bytes added to each notice's size, so that empty notices also count towards the queue and message size limits.
const NOTICE_OVERHEAD_BYTES: usize = 32;

/// A category of notices that a channel can subscribe to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Topic {
    /// A run, a pipeline or a whole array has ended.
    RunEnded,
    /// A budget has reached its warning threshold or limit.
    Budget,
    Approval,
    /// A model in production drifts, or its accuracy has fallen.
    Drift,
    Node,
    Report,
    /// A help request or a reply to one.
    Help,
    /// A new user needs help from their onboarding buddy.
    Buddy,
    /// Production is down, degraded or has recovered.
    Outage,
}

impl Topic {
    pub const ALL: [Self; 9] = [
        Self::RunEnded,
        Self::Budget,
        Self::Approval,
        Self::Drift,
        Self::Node,
        Self::Report,
        Self::Help,
        Self::Buddy,
        Self::Outage,
    ];

    /// Returns the feature level from which coordinators can read this topic.
    pub fn feature_level(self) -> u32 {
        match self {
            Self::Outage => PRODUCTION_LEVEL,
            _ => PEOPLE_LEVEL,
        }
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Self::RunEnded => "run-ended",
            Self::Budget => "budget",
            Self::Approval => "approval",
            Self::Drift => "drift",
            Self::Node => "node",
            Self::Report => "report",
            Self::Help => "help",
            Self::Buddy => "buddy",
            Self::Outage => "outage",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Audience {
    UserIn(UserName, TenantName),
    /// The channels of the platform team, and those of platform administrators.
    PlatformTeam,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ChannelOwner {
    User(UserName, TenantName),
    PlatformTeam,
}

impl ChannelOwner {
    /// Returns the topics of a channel that names none, in a cluster at feature level `level`.
    pub fn default_topics(&self, level: u32) -> Vec<Topic> {
        let opt_in = match self {
            Self::User(..) => [Topic::Node, Topic::Report],
            Self::PlatformTeam => [Topic::RunEnded, Topic::Buddy],
        };
        Topic::ALL
            .into_iter()
            .filter(|topic| !opt_in.contains(topic) && topic.feature_level() <= level)
            .collect()
    }
}

impl fmt::Display for ChannelOwner {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::User(user, tenant) => write!(formatter, "{user}@{tenant}"),
            Self::PlatformTeam => formatter.write_str("team"),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChannelKey {
    pub owner: ChannelOwner,
    /// Channel name, unique per owner.
    pub name: String,
}

impl fmt::Display for ChannelKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}", self.owner, self.name)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChannelTarget {
    /// `slack`, `teams`, `webhook` or `email`.
    pub kind: String,
    /// The part of the destination that is safe to display: the URL's host, or an e-mail address.
    pub shown: String,
    /// Full destination and signing secret, encrypted like tenant secrets.
    pub sealed: Vec<u8>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notice {
    pub at_us: u64,
    pub topic: Topic,
    /// Machine-readable subject, such as `run-17` or `churn/v3`.
    pub subject: String,
    pub title: String,
    pub text: String,
}

impl Notice {
    /// Creates a notice, truncating the title and text to their limits.
    pub fn new(at_us: u64, topic: Topic, subject: &str, title: &str, text: &str) -> Self {
        Self {
            at_us,
            topic,
            subject: subject.to_owned(),
            title: truncate_with_ellipsis(&title.replace(char::is_control, " "), MAX_TITLE_BYTES),
            text: truncate_with_ellipsis(text, MAX_TEXT_BYTES),
        }
    }

    fn bytes(&self) -> usize {
        NOTICE_OVERHEAD_BYTES + self.subject.len() + self.title.len() + self.text.len()
    }
}

/// Truncates `text` to `max_bytes`, and appends an ellipsis if it was longer.
pub fn truncate_with_ellipsis(text: &str, max_bytes: usize) -> String {
    if text.len() <= max_bytes {
        return text.to_owned();
    }
    format!("{}…", &text[..text.floor_char_boundary(max_bytes)])
}

/// A batch of notices delivered together.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChannelMessage {
    /// Idempotency key, identical across retries.
    pub key: String,
    pub at_us: u64,
    /// Number of earlier notices dropped because the queue was full or the receiver rejected them.
    pub dropped: u64,
    /// Notices, oldest first.
    pub notices: Vec<Notice>,
}

/// A channel's pending notices and delivery status.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ChannelQueue {
    /// The message in flight.
    pub sending: Option<ChannelMessage>,
    /// Set from a failed delivery until the next successful one.
    pub failure: Option<DeliveryFailure>,
    pub delivered_us: Option<u64>,
    waiting: VecDeque<Notice>,
    waiting_bytes: usize,
    /// Notices dropped since the last message was composed.
    pub dropped: u64,
}

impl ChannelQueue {
    /// Returns the notices not yet batched into a message, oldest first.
    pub fn waiting(&self) -> &VecDeque<Notice> {
        &self.waiting
    }

    pub fn undelivered(&self) -> usize {
        self.waiting.len() + self.sending.as_ref().map_or(0, |one| one.notices.len())
    }

    /// Returns the number of dropped notices not yet reported to the receiver.
    pub fn dropped(&self) -> u64 {
        self.dropped + self.sending.as_ref().map_or(0, |one| one.dropped)
    }

    pub fn push(&mut self, notice: Notice) {
        self.waiting_bytes += notice.bytes();
        self.waiting.push_back(notice);
        while self.waiting_bytes > MAX_QUEUE_BYTES && self.pop().is_some() {
            self.dropped += 1;
        }
    }

    fn pop(&mut self) -> Option<Notice> {
        let notice = self.waiting.pop_front()?;
        self.waiting_bytes -= notice.bytes();
        Some(notice)
    }

    /// Batches the oldest notices into a message. Returns `false` if the queue is empty or a message is being sent.
    pub fn compose(&mut self, key: String, at_us: u64) -> bool {
        if self.sending.is_some() || self.waiting.is_empty() {
            return false;
        }
        let (mut notices, mut bytes) = (Vec::new(), 0);
        while let Some(next) = self.waiting.front()
            && (notices.is_empty() || bytes + next.bytes() <= MAX_MESSAGE_BYTES)
        {
            bytes += next.bytes();
            notices.extend(self.pop());
        }
        self.sending = Some(ChannelMessage {
            key,
            at_us,
            dropped: std::mem::take(&mut self.dropped),
            notices,
        });
        true
    }
}

/// A destination for notifications (Slack, webhook or e-mail), and the topics that it subscribes to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Channel {
    /// Index of the log entry that created the channel.
    pub id: u64,
    pub key: ChannelKey,
    pub target: ChannelTarget,
    pub topics: Vec<Topic>,
    /// Log index of the last change to the channel or the settings. A change resets the retry backoff.
    pub revision: u64,
    pub queue: ChannelQueue,
}

impl Channel {
    pub fn is_disabled(&self) -> bool {
        let failure = self.queue.failure.as_ref();
        failure.is_some_and(|one| one.give_up == Some(GiveUp::Channel(self.revision)))
    }
}

/// Channels and the settings that they share.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Notifications {
    /// Every channel, by ascending id.
    pub channels: Vec<Channel>,
    pub mail: Option<MailSettings>,
    /// Private networks that webhooks may reach, in CIDR notation.
    pub allowed_networks: BTreeSet<String>,
    /// When each recent deduplication key of the `Notify` command was first used.
    pub taken_us: BTreeMap<String, u64>,
}

impl Notifications {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub fn channel_by_key(&self, key: &ChannelKey) -> Result<&Channel, Rejection> {
        let found = self.channels.iter().find(|channel| channel.key == *key);
        found.ok_or_else(|| {
            let message = format!("{} has no channel {:?}", key.owner, key.name);
            Rejection::new(RejectionKind::NotFound, message)
                .hint("see the channels with: platform notifications list")
        })
    }

    pub fn channel(&self, id: u64) -> Option<&Channel> {
        self.channels.iter().find(|channel| channel.id == id)
    }

    /// Adds the topics that a higher feature level introduces to the channels that have all default topics.
    /// A channel with a narrower choice keeps it.
    pub(crate) fn add_new_default_topics(&mut self, old_level: u32, new_level: u32) {
        for Channel { key, topics, .. } in &mut self.channels {
            let mut missing = key.owner.default_topics(new_level);
            missing.retain(|topic| !topics.contains(topic));

            let is_new = |topic: &Topic| topic.feature_level() > old_level.max(PEOPLE_LEVEL);
            if missing.iter().all(is_new) {
                topics.extend(missing);
            }
        }
    }

    /// Moves a user's channels when their SSO groups assign them to another tenant.
    pub fn move_channels(&mut self, user: &UserName, from: &TenantName, to: &TenantName) {
        for channel in &mut self.channels {
            if let ChannelOwner::User(name, tenant) = &mut channel.key.owner
                && name == user
                && tenant == from
            {
                tenant.clone_from(to);
            }
        }
    }

    pub fn channel_mut(&mut self, id: u64) -> Option<&mut Channel> {
        self.channels.iter_mut().find(|channel| channel.id == id)
    }
}
