//! Stores experiments, metrics, the model registry and the ledger in SQL, and artifacts in an object store.
//!
//! This crate owns run data from SDK journals ([`Tracking`], see `docs/reference/journal.md`), accounting records from
//! the replicated state's outbox ([`Tracking::export`]), and the files that they reference ([`BlobStore`]). It does not
//! handle authorisation, HTTP or protobuf types, or open allocations, which callers add to a [`CostReport`].
//!
//! Architecture invariants:
//! - A watermark advances in the same transaction as its data, and is returned only after the commit is durable.
//! - All writes of a process go through one task, which commits them in groups.
//! - Nothing is cached between transactions, because other coordinators may write to the same PostgreSQL database.
//! - A read-modify-write transaction takes its locks before reading.
//! - Scheduling never waits for this crate.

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
mod sample_data;
pub mod search;
mod store;
mod table_rows;
mod to_postgres;
mod trash;
mod views;
mod writer;

pub use accounting::audit::AuditFilter;
pub use accounting::cost::{CostBy, CostReport, CostTotal};
pub use accounting::decisions::StoredDecision;
pub use accounting::gaps::AccountingGap;
pub use accounting::utilization::{GpuLoad, GpuSample, Resolution, UtilizationRow, time_buckets};
pub use adoption::{LoggedRun, Milestones, OffPlatformHours, RunActivity};
pub use blobs::{
    BlobError, BlobId, BlobStore, Inventory, Mention, MentioningRow, PutOutcome, blob_id,
    find_mentions, hex,
};
pub use database::Database;
pub use disk_reserve::{DiskReserve, DiskSpace};
pub use documents::{Document, Edits, Selector};
pub use dump::{check_dump, visit_audit_hashes};
pub use error::TrackingError;
pub use limits::{MAX_CALL_BYTES, MAX_KEYS_PER_RUN, MAX_NAME_BYTES, MAX_SERIES_POINTS};
pub use metrics::points::CHUNK_POINTS;
pub use names::{check_not_log, is_tracked_run};
pub use registry::NewVersion;
pub use runs::annotations::Annotations;
pub use runs::archive::{ArchiveFilter, ArchivedRun, RunKind};
pub use runs::details::RunDetails;
pub use runs::edits::{Batch, NewRun, RunUpdate};
pub use store::{Tracking, VersionAllocator};
pub use trash::{RunContents, TrashContent, TrashEntry, TrashKind, TrashOwners};
pub use views::{
    AppendResult, AttemptFence, Author, BlobReferrer, LatestPoint, RegisteredModel, Registration,
    RunSummary, Series, TrackedRun,
};
