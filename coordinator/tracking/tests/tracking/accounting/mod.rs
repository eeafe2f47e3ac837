//! Rows that the replicated state exports.

pub(crate) mod audit;
mod decisions;
mod ledger;
mod off_platform;
pub(crate) mod restore;
mod traffic;
