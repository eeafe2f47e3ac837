//! The leader's duties for served models.

pub(crate) mod alerts;
pub(crate) mod autoscaling;
pub(crate) mod memory;
pub(crate) mod rollouts;
pub(crate) mod traffic;
