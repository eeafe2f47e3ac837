//! Plain types that the command line, the HTTP API, the replicated state and the agents share.
//!
//! Clients send these types, the log and its snapshots store them, and agents receive them, all under the same names. So
//! a field is never renamed or removed, and a new one has a default with which nothing is written.

/// The feature level of this program. A coordinator and an agent tell it each other, so that neither asks for what the other
/// does not know.
pub const FEATURE_LEVEL: u32 = 16;

/// Checkpoints are restored, outputs are stored, stalls are detected, and only runs that can resume are time-sliced.
pub const CHECKPOINTS_LEVEL: u32 = 15;

/// Stored files are repaired, replicas are spread, users manage their own tokens, and people can be removed.
pub const INTEGRITY_LEVEL: u32 = 16;

mod accounts;
mod actors;
mod amounts;
mod audit;
mod calendar;
pub mod checkpoints;
mod decisions;
mod events;
mod finance;
mod ids;
pub mod journal;
mod launch;
pub mod outputs;
pub mod provenance;
mod runs;
mod schedules;
mod serving;
mod steps;
mod warning;
mod zones;

pub use accounts::*;
pub use actors::*;
pub use amounts::*;
pub use audit::AuditEntry;
pub use calendar::*;
pub use decisions::*;
pub use events::{CalendarEntry, CalendarKind, Repeat};
pub use finance::{FinancePolicy, SharedCost};
pub use ids::*;
pub use launch::{LaunchOptions, check_function_name};
pub use runs::RunPolicy;
pub use schedules::{CronTrigger, DataTrigger, Missed, Overlap, Triggers};
pub use serving::{ANY_FRAMEWORK, ServingPolicy};
pub use steps::{DataSource, StepOptions};
pub use warning::{Warning, WarningSignal};
pub use zones::*;
