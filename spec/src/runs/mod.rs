//! What a run requests, and what it records.

pub mod checkpoints;
pub mod journal;
mod launch;
pub mod outputs;
pub mod provenance;
mod schedules;
mod steps;
mod warning;

pub use launch::*;
pub use schedules::*;
pub use steps::*;
pub use warning::*;
