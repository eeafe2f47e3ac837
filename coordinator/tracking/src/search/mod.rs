//! Searches: what a filter lets through, in the order asked for.

mod filter;
mod rare_values;
mod runs;
mod sql;

pub use crate::views::plain_param;
pub use filter::{Cell, Entity, Field, Filter, Grammar, Kind, Order, compare};
pub use runs::{Candidate, Found, RUNS, RUNS_OF_MLFLOW, RunSearch, Stage};
