//! Commands for deploying models and requesting predictions.

pub mod approvals;
pub mod args;
mod batch;
pub mod deploy;
pub mod deployments;
pub mod drift;
mod llm;
pub mod open;
pub mod predict;
mod release;
mod restart;
mod rollout;
pub mod service;
pub mod settings;
pub mod token_usage;
