//! Cost reports, budgets and exports for finance.

pub mod budgets;
mod callers;
pub mod convert;
pub mod finance;
pub mod off_platform;
pub mod owned_tags;
pub mod report;
pub mod revisions;
pub(crate) mod routes;
mod spenders;
pub mod waste;
