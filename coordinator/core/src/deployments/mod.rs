//! Deployments and their releases.

mod access;
pub(crate) mod commands;
pub(crate) mod health;
pub(crate) mod moves;
mod precedence;
mod replicas;
pub(crate) mod restarts;
mod rollout;
mod rules;
mod services;
mod spread;
pub(crate) mod token_limits;
mod types;

pub use health::Availability;
pub use replicas::ReplicaSets;
pub use rules::*;
pub use types::*;
