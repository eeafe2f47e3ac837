//! Schedules: runs triggered by time, new data or an event.

pub(crate) mod commands;
mod rules;
mod types;

pub use rules::*;
pub use types::*;
