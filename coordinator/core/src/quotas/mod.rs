//! Quota changes, and each tenant's current use.

pub(crate) mod commands;
mod device_models;
mod index;
mod memory_caps;
mod rules;

pub use device_models::*;
pub(crate) use index::*;
pub use rules::*;
