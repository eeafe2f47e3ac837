//! Commands for deploying models and requesting predictions.

pub mod approvals;
pub mod deploy;
pub mod deployments;
pub mod drift;
pub mod predict;
mod release;
pub mod settings;
