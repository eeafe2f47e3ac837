//! Notifications: channels, and the queue of each.
//!
//! A notice is one piece of news. Notices wait in a channel's queue until they are composed into a message. A channel has
//! at most one message under way, which never changes: so messages arrive in order, and a repeat equals the first try.

use coordinator_admission::{Rejection, RejectionKind};
use platform_spec::{TenantName, UserName};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;

/// Most bytes that wait in one channel: about 15,000 ended runs. Past it the oldest notices are dropped and counted.
pub const MAX_QUEUE_BYTES: usize = 2 * 1024 * 1024;
/// Most bytes of notices in one message. Slack cuts a message at 40,000 characters.
const MAX_MESSAGE_BYTES: usize = 32_000;
const MAX_TITLE_BYTES: usize = 200;
const MAX_TEXT_BYTES: usize = 30_000;
/// Counted for the topic and time of a notice, so that empty notices fill a queue too.
const NOTICE_OVERHEAD_BYTES: usize = 32;

/// What a notice is about. A channel subscribes to topics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Topic {
    /// A run, a pipeline or a whole array has ended.
    RunEnded,
    /// A budget is near its end, or spent.
    Budget,
    /// A release needs approval.
    Approval,
    /// A model in production drifts, or its accuracy has fallen.
    Drift,
    /// A node has a fault, or is lost.
    Node,
    /// The weekly adoption report.
    Report,
    /// A request for help, or its answer.
    Help,
    /// A newcomer needs their buddy.
    Buddy,
}

impl Topic {
    /// Every topic.
    pub const ALL: [Self; 8] = [
        Self::RunEnded,
        Self::Budget,
        Self::Approval,
        Self::Drift,
        Self::Node,
        Self::Report,
        Self::Help,
        Self::Buddy,
    ];

    /// As written in the API.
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
        }
    }
}

/// Who a notice is for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Audience {
    /// The user of this name in this tenant.
    UserIn(UserName, TenantName),
    /// The channels of the platform team, and those of platform administrators.
    PlatformTeam,
}

/// Who a channel belongs to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ChannelOwner {
    /// A user of a tenant.
    User(UserName, TenantName),
    /// All platform administrators together.
    PlatformTeam,
}

impl fmt::Display for ChannelOwner {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::User(user, tenant) => write!(formatter, "{user}@{tenant}"),
            Self::PlatformTeam => formatter.write_str("team"),
        }
    }
}

/// Names a channel.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChannelKey {
    /// Who it belongs to.
    pub owner: ChannelOwner,
    /// Its name among the channels of that owner.
    pub name: String,
}

impl fmt::Display for ChannelKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}", self.owner, self.name)
    }
}

/// Where a channel's messages go.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChannelTarget {
    /// `slack`, `webhook` or `email`.
    pub kind: String,
    /// The part that is no secret: the host of a URL, or an e-mail address.
    pub shown: String,
    /// The whole destination with its signing secret, sealed like the secrets of tenants.
    pub sealed: Vec<u8>,
}

/// One piece of news.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notice {
    /// When it happened.
    pub at_us: u64,
    /// Its topic.
    pub topic: Topic,
    /// What it concerns, for programs: `run-17`, `churn/v3`.
    pub subject: String,
    /// One line.
    pub title: String,
    /// Details, as plain text.
    pub text: String,
}

impl Notice {
    /// A notice whose title and text are cut to their limits.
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

/// The text, or its beginning with an ellipsis.
pub fn truncate_with_ellipsis(text: &str, max_bytes: usize) -> String {
    if text.len() <= max_bytes {
        return text.to_owned();
    }
    format!("{}…", &text[..text.floor_char_boundary(max_bytes)])
}

/// The notices that are delivered together.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChannelMessage {
    /// The same in every try, so that the receiver can recognise a repeat.
    pub key: String,
    /// When it was composed.
    pub at_us: u64,
    /// Notices before these that were dropped because the queue was full.
    pub dropped: u64,
    /// Oldest first.
    pub notices: Vec<Notice>,
}

/// Why a channel's message has not arrived yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveryFailure {
    /// Time of the first try that failed.
    pub since_us: u64,
    /// The newest error.
    pub error: String,
}

/// What a channel has to deliver, and how far it is.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ChannelQueue {
    /// The message under way.
    pub sending: Option<ChannelMessage>,
    /// Present while tries of that message fail.
    pub failure: Option<DeliveryFailure>,
    /// When the last message was delivered.
    pub delivered_us: Option<u64>,
    waiting: VecDeque<Notice>,
    waiting_bytes: usize,
    /// Notices dropped since the last message was composed.
    dropped: u64,
}

impl ChannelQueue {
    /// Notices that are in no message yet, oldest first.
    pub fn waiting(&self) -> &VecDeque<Notice> {
        &self.waiting
    }

    /// Notices that are not delivered yet.
    pub fn undelivered(&self) -> usize {
        self.waiting.len() + self.sending.as_ref().map_or(0, |one| one.notices.len())
    }

    /// Dropped notices that the receiver has not been told of yet.
    pub fn dropped(&self) -> u64 {
        self.dropped + self.sending.as_ref().map_or(0, |one| one.dropped)
    }

    pub(crate) fn push(&mut self, notice: Notice) {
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

    /// Makes the next message of the oldest notices. `false`: one is under way, or nothing waits.
    pub(crate) fn compose(&mut self, key: String, at_us: u64) -> bool {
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

/// A destination with the topics that are sent to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Channel {
    /// Index of the log entry that created it.
    pub id: u64,
    /// Owner and name.
    pub key: ChannelKey,
    /// Where its messages go.
    pub target: ChannelTarget,
    /// What it subscribes to.
    pub topics: Vec<Topic>,
    /// Index of the log entry that last changed it or the settings. A change ends the pause before the next try.
    pub revision: u64,
    /// What it has to deliver.
    pub queue: ChannelQueue,
}

/// The SMTP server of all e-mail channels.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MailSettings {
    /// Host name or address.
    pub host: String,
    /// Port.
    pub port: u16,
    /// `starttls`, `tls` or `none`.
    pub security: String,
    /// Sender of the messages.
    pub from: String,
    /// User name. Absent: the server needs no login.
    pub user: Option<String>,
    /// That user's password, sealed.
    pub sealed_password: Vec<u8>,
}

/// Channels and the settings that they share.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Notifications {
    /// Every channel, by ascending id.
    pub channels: Vec<Channel>,
    /// The server of e-mail channels.
    pub mail: Option<MailSettings>,
    /// Inner networks that webhooks may reach, in CIDR notation.
    pub allowed_networks: BTreeSet<String>,
    /// When each recent key of [`commands::Notify`] was taken.
    pub(super) taken_us: BTreeMap<String, u64>,
}

impl Notifications {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The channel of this owner and name.
    pub fn channel_by_key(&self, key: &ChannelKey) -> Result<&Channel, Rejection> {
        let found = self.channels.iter().find(|channel| channel.key == *key);
        found.ok_or_else(|| {
            let message = format!("{} has no channel {:?}", key.owner, key.name);
            Rejection::new(RejectionKind::NotFound, message)
                .hint("see the channels with: platform notifications list")
        })
    }

    /// The channel with this id.
    pub fn channel(&self, id: u64) -> Option<&Channel> {
        self.channels.iter().find(|channel| channel.id == id)
    }

    /// Channels follow a person whose groups have moved them to another tenant.
    pub(crate) fn move_channels(&mut self, user: &UserName, from: &TenantName, to: &TenantName) {
        for channel in &mut self.channels {
            if let ChannelOwner::User(name, tenant) = &mut channel.key.owner
                && name == user
                && tenant == from
            {
                tenant.clone_from(to);
            }
        }
    }

    pub(super) fn channel_mut(&mut self, id: u64) -> Option<&mut Channel> {
        self.channels.iter_mut().find(|channel| channel.id == id)
    }
}
