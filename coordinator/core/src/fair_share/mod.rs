//! Each tenant's recent GPU use, which decays with a half-life.

mod rules;
mod types;

pub use types::*;
