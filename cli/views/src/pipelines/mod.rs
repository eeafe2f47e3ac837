//! Views of pipelines and schedules.

pub mod graph;
mod schedules;
mod steps;

pub use schedules::*;
pub use steps::*;
