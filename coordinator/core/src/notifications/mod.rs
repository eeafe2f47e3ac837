//! Notification channels (Slack, webhook or e-mail), and the notices that await delivery on each.

pub(crate) mod commands;
mod rules;
mod types;

pub use types::*;
