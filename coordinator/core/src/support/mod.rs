//! User support: onboarding buddies (volunteers who help new users), the calendar and help requests.

pub(crate) mod commands;
mod types;

pub use types::*;
