//! Views of costs, waste and budgets.

mod budgets;
mod cost;
mod finance;
mod waste;

pub use budgets::*;
pub use cost::*;
pub use finance::*;
pub use waste::*;
