//! The life cycle of runs.

mod outcomes;
mod reports;
