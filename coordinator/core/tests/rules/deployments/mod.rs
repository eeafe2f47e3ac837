//! Deployments and their releases.

mod access;
mod approvals;
mod guardrails;
mod memory;
mod production;
pub(crate) mod rollout;
mod services;
mod spread;
