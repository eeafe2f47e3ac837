//! The nouns: ids, amounts, tenants, nodes, devices, workloads, runs, and what leaves as accounts.
//!
//! Plain values with their grammar. No behaviour that needs to know more than one of them.

mod accounts;
mod actors;
mod age_bound;
mod agents;
mod amounts;
mod arrays;
mod budgets;
mod calendar;
mod cluster;
mod decisions;
mod dependencies;
mod deployments;
mod disconnects;
mod durations;
mod exceptions;
mod finance;
mod health;
mod idleness;
mod ids;
mod levels;
mod meters;
mod nodes;
mod notifications;
mod order;
mod past;
mod pipelines;
mod policies;
mod prices;
mod priorities;
mod recent;
mod retries;
mod roster;
mod runs;
mod schedules;
mod secrets;
mod sign_on;
mod tenancy;
mod tenants;
mod workloads;
mod zones;

pub use accounts::*;
pub use actors::*;
pub use age_bound::*;
pub use agents::*;
pub use amounts::*;
pub use arrays::*;
pub use budgets::*;
pub use calendar::*;
pub use cluster::*;
pub use decisions::*;
pub use dependencies::*;
pub use deployments::*;
pub use disconnects::*;
pub use durations::*;
pub use exceptions::*;
pub use finance::*;
pub use health::*;
pub use idleness::*;
pub use ids::*;
pub use levels::*;
pub use meters::*;
pub use nodes::*;
pub use notifications::*;
pub use order::*;
pub use past::*;
pub use pipelines::*;
pub use policies::*;
pub use prices::*;
pub use priorities::*;
pub use recent::*;
pub use retries::*;
pub use roster::*;
pub use runs::*;
pub use schedules::*;
pub use secrets::*;
pub use sign_on::*;
pub use tenancy::*;
pub use tenants::*;
pub use workloads::*;
pub use zones::*;

pub use platform_spec::{
    ANY_FRAMEWORK, AuditEntry, CronTrigger, DataSource, DataTrigger, LaunchOptions, Missed,
    Overlap, RunPolicy, ServingPolicy, StepOptions, Triggers, Warning, WarningSignal,
};
pub use platform_spec::{CalendarEntry, CalendarKind, Repeat};
pub use platform_spec::{FinancePolicy, SharedCost};
