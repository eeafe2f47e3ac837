//! User support: buddies, the calendar and help requests.

pub(crate) mod commands;
mod types;

pub use types::*;
