//! Searches: what a filter lets through, in the order asked for.

mod filter;
mod rare;
mod runs;
mod sql;

pub use filter::{Cell, Entity, Field, Filter, Grammar, Kind, Order, compare};
pub(crate) use runs::param_text;
pub use runs::{Candidate, Found, RUNS, RUNS_OF_MLFLOW, RunSearch, Stage, plain_param};
