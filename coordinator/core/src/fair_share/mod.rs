//! Tracks what fair share compares: each tenant's recent GPU use, and each user's latest start.

mod rules;
mod types;
mod users;

pub use types::*;
