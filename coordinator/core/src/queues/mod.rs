//! Waiting runs: their order and their timers.

mod age_bound;
pub(crate) mod commands;
mod durations;
mod history;
mod index;
mod levels;
mod rules;
mod timers;
mod types;

pub use age_bound::*;
pub use durations::*;
pub use history::*;
pub use index::*;
pub use levels::*;
pub use types::*;
