//! Deployments and their releases.

pub(crate) mod commands;
mod rollout;
mod rules;
mod spread;
mod types;

pub use rules::*;
pub use types::*;
