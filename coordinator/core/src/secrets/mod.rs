//! Encrypted secrets of tenants.

pub(crate) mod commands;
mod rules;
mod types;

pub use rules::*;
pub use types::*;
