//! Spending limits of tenants, cost tags, users and tokens, and who may use a cost tag.

mod archived;
pub(crate) mod commands;
mod owned_tags;
mod rules;
mod spenders;
mod token_limits;
mod types;
pub(crate) mod validation;

pub use types::*;
