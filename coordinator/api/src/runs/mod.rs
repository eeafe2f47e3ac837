//! Submitted work: runs, arrays, pipelines and schedules.

mod archived;
pub mod arrays;
mod changes;
pub mod checkpoints;
pub mod convert;
pub mod decisions;
pub mod diff;
pub mod exec;
pub mod handlers;
pub mod history;
pub mod log_lines;
pub mod logs;
pub mod outputs;
pub mod pipelines;
pub mod provenance;
pub mod queue;
pub(crate) mod routes;
pub mod schedules;
pub mod search;
mod start_estimates;
mod sweep_results;
pub mod watch;
