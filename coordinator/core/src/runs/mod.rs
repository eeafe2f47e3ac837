//! The life cycle of runs and their attempts.

pub(crate) mod commands;
mod lifecycle;
mod messages;
mod reports;
mod rules;
mod run;

pub use reports::*;
pub(crate) use rules::*;
pub use run::*;
