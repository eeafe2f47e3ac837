//! What a user submits.

mod arrays;
mod demand;
mod dependencies;
mod spec;

pub use arrays::*;
pub use demand::*;
pub use dependencies::*;
pub use spec::*;
