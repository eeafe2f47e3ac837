//! Tracks each tenant's recent GPU use for fair-share scheduling. The weight of past use decays with a half-life.

mod rules;
mod types;

pub use types::*;
