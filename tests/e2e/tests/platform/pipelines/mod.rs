//! Pipelines, their cache and their schedules.

mod cache;
mod execution;
mod retraining;
mod schedules;
