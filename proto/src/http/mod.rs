//! The HTTP/JSON API: request and response bodies, shared by the coordinator and its clients.
//!
//! docs/reference/http.md lists the operations, and is written from these types: users read the comments of the types and
//! their fields. So they are plain English, without links to code, and say what a value means to a user.
//!
//! Requests refuse unknown fields (`deny_unknown_fields`), so that a misspelt override is never silently ignored.
//! Responses accept them, because a server may be newer than its client.

mod access;
mod cluster;
mod costs;
mod runs;
mod serving;
mod support;
mod tracking;

pub use access::*;
pub use cluster::*;
pub use costs::*;
pub use runs::*;
pub use serving::*;
pub use support::*;
pub use tracking::*;

pub use platform_spec::checkpoints::{CheckpointView, ResumeView};
pub use platform_spec::outputs::{
    DEFAULT_LIMIT_BYTES as DEFAULT_OUTPUTS_LIMIT_BYTES, OutputGroup, OutputReport, OutputStatus,
};
pub use platform_spec::provenance::{GitRevision, Provenance, RankFailure};
pub use platform_spec::{
    AllocationPeriod, Buddy, DisconnectSpec, Justification, NoteKind, OffPlatformTotal, Override,
    RunSpec,
};
pub use platform_spec::{
    AuditEntry, CronTrigger, DataSource, DataTrigger, LaunchOptions, Missed, Overlap, RunPolicy,
    ServingPolicy, StepOptions, Triggers, Warning, WarningSignal,
};
pub use platform_spec::{CalendarEntry, CalendarKind, Repeat};
pub use platform_spec::{
    FinancePolicy, GroupMapping, PolicyView, PriorityClassView, ScheduledPriceView, SharedCost,
    SignOnPolicy, TagRule,
};
pub use platform_spec::{estimates::*, tracking::*};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Header by which a coordinator that passes a call on names the agent whose certificate it has seen.
pub const ON_BEHALF_OF: &str = "platform-on-behalf-of";

/// Header of a call that a coordinator has passed on: it is not passed on again.
pub const FORWARDED_HEADER: &str = "platform-passed-on";

/// Header of every call of an agent: the random key in its data folder, which tells it from every other agent.
pub const AGENT_KEY: &str = "platform-agent-key";

/// Header that makes a mutating call safe to repeat.
pub const IDEMPOTENCY_KEY: &str = "idempotency-key";

/// The body of every error response. Messages are lower case, without a final dot.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct ErrorBody {
    /// Kind of error, for programs: `unauthenticated`, `forbidden`, `not-found`, `invalid`, `refused`, `conflict`,
    /// `too-large`, `unavailable` or `internal`.
    pub code: String,
    /// What is wrong, with the value that was given.
    pub message: String,
    /// Values that are accepted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allowed: Option<String>,
    /// What to do next, as a command or a flag where there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
    /// With `conflict` on a journal: the highest sequence number that is stored. Send the journal again from the next
    /// one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub watermark: Option<u64>,
}
