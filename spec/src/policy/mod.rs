//! The settings that administrators make for the whole platform.

mod exceptions;
mod finance;
mod runs;
mod serving;

pub use exceptions::Exception;
pub use finance::*;
pub use runs::*;
pub use serving::*;
