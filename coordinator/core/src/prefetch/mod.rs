//! Runs that wait outside the queue while nodes fetch their data sets, so that no GPU is charged for that time.

pub(crate) mod commands;
mod rules;
mod types;

pub use types::*;
