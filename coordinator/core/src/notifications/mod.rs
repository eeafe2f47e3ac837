//! Notification channels and their queues.

pub(crate) mod commands;
mod rules;
mod types;

pub use types::*;
