//! Deleting, restoring and purging runs, artifacts and models, for both the native and the MLflow API.
//!
//! `runs`, `artifacts` and `models` authorise a request and select trash entries, `steps` changes them, and `purge` erases
//! their copies. `expiry` and `retention` do the same on the leader's schedule.

pub mod artifacts;
mod execute;
pub mod expiry;
pub mod items;
mod lookup;
pub mod models;
mod overwritten;
mod purge;
pub mod retention;
pub(crate) mod routes;
pub mod runs;
mod sharing;
mod steps;
