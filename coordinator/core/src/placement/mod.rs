//! Validates and applies the scheduler's placements and preemptions.

pub(crate) mod commands;
mod host_resources;
mod index;
mod locality;
mod preemption;
mod rules;
mod types;

pub(crate) use index::*;
pub use locality::*;
pub use rules::*;
pub use types::*;
