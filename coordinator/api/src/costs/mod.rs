//! Cost reports, budgets and exports for finance.

pub(crate) mod budgets;
mod convert;
pub(crate) mod finance;
pub(crate) mod off_platform;
pub(crate) mod report;
pub(crate) mod waste;
