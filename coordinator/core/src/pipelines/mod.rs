//! Pipelines and their steps.

pub(crate) mod commands;
mod rules;
mod types;

pub use types::*;
