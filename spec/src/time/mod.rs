//! Dates, durations and time zones, in integer arithmetic.

mod dates;
mod durations;
mod zones;

pub use dates::*;
pub use durations::*;
pub use zones::*;
