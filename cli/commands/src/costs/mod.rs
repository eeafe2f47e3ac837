//! Commands for cost reports and budgets.

pub mod budgets;
pub mod cost;
mod finance;
pub(crate) mod report;
