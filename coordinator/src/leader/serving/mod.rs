//! The leader's duties for served models.

pub mod alerts;
pub mod autoscaling;
pub mod memory;
pub mod rollouts;
pub mod traffic;
