//! Spending limits per calendar period.

mod archived;
pub(crate) mod commands;
mod rules;
mod types;
mod validation;

pub use types::*;
