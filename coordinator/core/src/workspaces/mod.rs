//! Development workspaces. Each start of a workspace is a run, and at most one of them is live.

pub(crate) mod commands;
mod rules;
mod types;

pub use types::*;
