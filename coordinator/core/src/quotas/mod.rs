//! Quota changes, and each tenant's current use.

pub(crate) mod commands;
mod device_models;
mod first_call;
mod index;
mod memory_caps;
mod rules;

pub use device_models::*;
pub use first_call::CommittedQuota;
pub(crate) use index::*;
pub use rules::*;
