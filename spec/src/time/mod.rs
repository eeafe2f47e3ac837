//! Dates and time zones, in integer arithmetic.

mod dates;
mod zones;

pub use dates::*;
pub use zones::*;
