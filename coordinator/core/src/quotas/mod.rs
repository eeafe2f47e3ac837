//! Quota changes, and each tenant's current use.

pub(crate) mod commands;
mod device_models;
mod first_call;
mod index;
mod memory_caps;
mod rules;
mod usage_limits;

pub use device_models::*;
pub use first_call::CommittedQuota;
pub use index::TenantUse;
pub(crate) use index::{LimitedUse, ModelUse};
pub use rules::*;
pub use usage_limits::limited_tokens;
