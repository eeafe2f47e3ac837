//! Renders runs and arrays of runs, from the preview before submission to the final summary.

mod arrays;
pub mod decisions;
mod details;
mod idle;
mod pending_uploads;
pub mod plan;
mod pool;
pub mod spec;
mod start_estimate;
mod training;

pub use arrays::*;
pub use details::*;
pub use idle::justified;
pub use pending_uploads::unsent;
pub use pool::requested_pools;
pub use start_estimate::*;
pub use training::{first_failure, held_outputs, outputs, resumed};
