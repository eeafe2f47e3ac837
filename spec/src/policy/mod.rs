//! The settings that administrators make for the whole platform.

mod finance;
mod runs;
mod serving;

pub use finance::*;
pub use runs::*;
pub use serving::*;
