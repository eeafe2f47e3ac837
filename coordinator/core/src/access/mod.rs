//! API tokens and invitations.

pub(crate) mod commands;
mod delegation;
mod issuers;
mod rules;
mod types;

pub use types::*;
