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

mod adoption;
mod append;
mod audit;
mod blobs;
mod change;
mod checkpoints;
mod cost;
mod database;
mod decisions;
mod details;
mod documents;
mod dump;
mod edits;
mod error;
mod export;
mod gaps;
mod journal;
mod names;
mod off_platform;
mod outputs;
mod points;
mod reads;
mod references;
mod registry;
mod reserve;
pub mod search;
mod series;
mod store;
mod traffic;
mod views;
mod visibility;
mod writer;

pub use adoption::{LoggedRun, Milestones, OffPlatformHours};
pub use audit::AuditFilter;
pub use blobs::{BlobError, BlobId, BlobStore, Inventory, Stored, blob_id, hex};
pub use cost::{CostBy, CostReport, CostTotal};
pub use database::Database;
pub use decisions::KeptDecision;
pub use details::RunDetails;
pub use documents::{Document, Edits, Which};
pub use dump::check_dump;
pub use edits::{Batch, NewRun, RunChange};
pub use error::TrackingError;
pub use gaps::BooksGap;
pub use names::{check_not_log, check_path, is_sha256, is_tracked_run};
pub use off_platform::OffPlatformTotal;
pub use points::{CHUNK_POINTS, Point};
pub use registry::NewVersion;
pub use reserve::{DiskReserve, DiskSpace};
pub use store::{Numbering, Tracking};
pub use views::{
    Appended, Artifact, Author, Latest, ModelVersion, Past, Progress, Referrer, RegisteredModel,
    Registration, RunSummary, Series, TrackedRun,
};

/// Most bytes of a metric's, parameter's or tag's name.
pub const MAX_NAME_BYTES: usize = 250;
/// Most metric names of one run.
pub const MAX_KEYS_PER_RUN: usize = 10_000;
/// Most bytes of one call of [`Tracking::append_journal`]. Senders stop at 4 MiB; the double leaves
/// room for one largest record behind others.
pub const MAX_CALL_BYTES: usize = 8 << 20;
/// Most points that one read of a series returns.
pub const MAX_SERIES_POINTS: usize = 100_000;
