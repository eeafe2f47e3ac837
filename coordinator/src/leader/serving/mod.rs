//! Leader tasks for model serving.

pub mod alerts;
pub mod autoscaling;
pub mod liveness;
pub mod memory;
pub mod production;
pub mod rollouts;
pub mod traffic;
