//! Removes ended runs from the state once the database has them.

pub(crate) mod commands;
mod rules;
mod types;

pub use types::*;
