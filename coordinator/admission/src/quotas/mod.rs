//! The quota tree: guarantees, limits and borrowing.

mod borrowing;
mod dimension;
mod exceptions;
mod tenant;
mod tree;
mod usage_limits;

pub use borrowing::*;
pub use dimension::*;
pub use exceptions::*;
pub use tenant::*;
pub use tree::*;
pub use usage_limits::*;
