//! The life cycle of runs and their attempts.

pub(crate) mod commands;
mod extensions;
mod holds;
mod lifecycle;
mod messages;
mod reports;
mod rules;
mod run;
mod targets;
mod time_limits;
mod updates;

pub use reports::*;
pub(crate) use rules::*;
pub use run::*;
