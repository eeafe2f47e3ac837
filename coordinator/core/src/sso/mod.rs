//! Single sign-on accounts and settings.

pub(crate) mod commands;
mod confirmation;
mod rules;
mod types;

pub use types::*;
