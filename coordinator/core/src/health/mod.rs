//! Faults of nodes and devices, and quarantine.

pub(crate) mod commands;
mod rules;
mod types;

pub use rules::*;
pub use types::*;
