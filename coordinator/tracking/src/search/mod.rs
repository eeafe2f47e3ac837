//! Filtering and sorting of runs and other entities.

mod filter;
mod rare_values;
mod runs;
mod sql;

pub use crate::views::format_param;
pub use filter::{Entity, Field, FieldType, FieldValue, Filter, Grammar, Order, compare};
pub use runs::{Candidate, MLFLOW_RUN_GRAMMAR, RUN_GRAMMAR, RunSearch, SearchPage, Stage};
