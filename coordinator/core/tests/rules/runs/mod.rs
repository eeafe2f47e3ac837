//! The life cycle of runs.

mod holds;
mod outcomes;
mod reports;
mod time_limits;
mod updates;
