//! Explains why a run is waiting.

mod advance_reservations;
mod data;
mod fallback_pools;
mod guarantee;
mod held;
pub mod missing_nodes;
mod order;
mod outage;
mod provisioned;
mod reasons;
mod reserved;
mod usage_limits;
mod waiting;

pub use data::{planned_prefetch, waiting_for_data};
pub use outage::{outage_cause, replica_status};
pub use provisioned::waiting_for_host;
pub use reasons::{blocking_limit, explain, explain_spec, held, pool_with_room};
pub use usage_limits::submitted_by;
pub use waiting::{WaitKind, WaitReason};
