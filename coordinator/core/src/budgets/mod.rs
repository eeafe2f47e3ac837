//! Spending limits per calendar period.

mod archived;
pub(crate) mod commands;
mod rules;
mod types;
pub(crate) mod validation;

pub use types::*;
