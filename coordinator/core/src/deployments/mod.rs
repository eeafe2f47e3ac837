//! Deployments and their releases.

pub(crate) mod commands;
mod rollout;
mod rules;
mod services;
mod spread;
pub(crate) mod token_limits;
mod types;

pub use rules::*;
pub use types::*;
