//! Single sign-on accounts and settings, and the tenants that a person belongs to.

pub(crate) mod commands;
mod confirmation;
mod memberships;
mod rules;
mod types;

pub use types::*;
