//! Cluster membership, join tokens and the feature level.

pub(crate) mod bucket;
pub(crate) mod ca;
pub(crate) mod commands;
mod rules;
pub(crate) mod storage;
mod types;

pub use rules::check_address;
pub use types::*;
