//! Waiting runs: their order and their timers.

mod age_bound;
pub(crate) mod commands;
mod cursor;
mod durations;
mod history;
mod index;
mod levels;
mod rules;
mod shape_queue;
mod timers;
mod types;

pub use age_bound::*;
pub use cursor::{PlannedStarts, QueueCursor};
pub use durations::*;
pub use history::*;
pub use index::*;
pub use levels::*;
pub use shape_queue::ShapeQueue;
pub(crate) use shape_queue::{UserShare, UserShares, UserStanding};
pub use types::*;
