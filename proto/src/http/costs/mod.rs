//! Budgets, prices and cost reports.

mod budgets;
mod finance;
mod gaps;
mod report;
mod waste;

pub use budgets::*;
pub use finance::*;
pub use gaps::*;
pub use report::*;
pub use waste::*;
