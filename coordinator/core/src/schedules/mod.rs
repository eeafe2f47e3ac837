//! Schedules: runs that a time, new data or an event starts.

pub(crate) mod commands;
mod rules;
mod types;

pub use rules::*;
pub use types::*;
