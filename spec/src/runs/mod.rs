//! Run specifications and the records that runs produce.

mod arrays;
mod attempts;
pub mod checkpoints;
mod demand;
mod dependencies;
mod disconnects;
pub mod estimates;
pub mod images;
pub mod interpreter;
pub mod journal;
mod launch;
pub mod loader;
pub mod outputs;
pub mod provenance;
mod schedules;
mod spec;
mod steps;
mod warning;

pub use arrays::*;
pub use attempts::*;
pub use demand::*;
pub use dependencies::*;
pub use disconnects::*;
pub use launch::*;
pub use schedules::*;
pub use spec::*;
pub use steps::*;
pub use warning::*;
