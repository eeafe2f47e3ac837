//! The life cycle of runs and their attempts.

pub(crate) mod commands;
mod messages;
mod reports;
mod rules;
mod types;

pub use reports::*;
pub(crate) use rules::*;
pub use types::*;
