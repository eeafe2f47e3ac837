//! Experiments, metrics, registry and ledger on SQL; artifacts on an object store.
//!
//! Three things are kept here and nowhere else: what the SDK's journals say of runs ([`Tracking`],
//! format in `docs/reference/journal.md`), the books that leave the replicated state through its
//! outbox ([`Tracking::export`]), and the bytes that both refer to ([`BlobStore`]).
//!
//! What this crate deliberately lacks: who may read or write what (the coordinator's API decides),
//! open allocations (only the replicated state knows them; a caller adds them to a
//! [`CostReport`]), and HTTP or protobuf types.
//!
//! Architecture invariants: a watermark moves in the transaction that stores what it counts, and is
//! told to a caller only after that transaction is on disk. All writes of a process go through one task,
//! which takes what waits and commits it together. Nothing that the database holds is remembered between
//! two transactions: with a PostgreSQL other coordinators write to the same runs and the same books, and
//! what a transaction reads to write it again it has locked before. Scheduling never waits for anything in
//! here.

mod accounting;
mod adoption;
mod blobs;
mod checkpoints;
mod database;
mod disk_reserve;
mod documents;
mod dump;
mod error;
mod journal;
mod limits;
mod metrics;
mod names;
mod registry;
mod runs;
pub mod search;
mod store;
mod views;
mod writer;

pub use accounting::audit::AuditFilter;
pub use accounting::cost::{CostBy, CostReport, CostTotal};
pub use accounting::decisions::StoredDecision;
pub use accounting::gaps::AccountingGap;
pub use adoption::{LoggedRun, Milestones, OffPlatformHours};
pub use blobs::{BlobError, BlobId, BlobStore, Inventory, PutOutcome, blob_id, hex};
pub use database::Database;
pub use disk_reserve::{DiskReserve, DiskSpace};
pub use documents::{Document, Edits, Selector};
pub use dump::check_dump;
pub use error::TrackingError;
pub use limits::{MAX_CALL_BYTES, MAX_KEYS_PER_RUN, MAX_NAME_BYTES, MAX_SERIES_POINTS};
pub use metrics::points::CHUNK_POINTS;
pub use names::{check_not_log, is_tracked_run};
pub use registry::NewVersion;
pub use runs::details::RunDetails;
pub use runs::edits::{Batch, NewRun, RunUpdate};
pub use store::{Tracking, VersionAllocator};
pub use views::{
    AppendResult, AttemptFence, Author, BlobReferrer, LatestPoint, RegisteredModel, Registration,
    RunSummary, Series, TrackedRun,
};
