//! Rows that the replicated state exports through its outbox: ledger, audit log, decisions, traffic and off-platform use.

pub(crate) mod audit;
pub(crate) mod cost;
pub(crate) mod decisions;
pub(crate) mod export;
pub(crate) mod gaps;
pub(crate) mod off_platform;
pub(crate) mod traffic;
mod watermark;
