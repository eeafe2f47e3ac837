//! Costs as finance reads them: FOCUS files, chargeback and shared cost.
//!
//! Pure: the caller feeds ledger rows to a [`Statement`], and everything else is computed from that in integers.

mod chargeback;
mod files;
mod focus;
mod month;
mod prices;
mod statement;
#[cfg(test)]
mod tests;

pub use chargeback::{CentreCost, Chargeback, SharedCharges};
pub use files::{FileError, focus_csv, focus_parquet};
pub use month::Month;
pub use prices::{Span, discount_spans, price_spans};
pub use statement::{ServingRuns, Statement};
