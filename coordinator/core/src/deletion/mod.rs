//! The part of deletion that the replicated state decides. The deleted content is in the tracking database.

pub(crate) mod commands;
mod rules;
mod types;

pub use types::*;
