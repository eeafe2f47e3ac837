//! Arrays: many runs of one specification.

pub(crate) mod commands;
mod index;
mod rules;
mod types;

pub use index::*;
pub use types::*;
