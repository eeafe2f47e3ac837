//! Runs and arrays that wait for others to end.

mod index;
mod rules;

pub use index::*;
pub use rules::*;
