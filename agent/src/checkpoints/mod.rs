//! Restores a checkpoint before an attempt starts, and saves the folder of `--checkpoint-dir`.
//!
//! The SDK's checkpoints need nothing here to be saved: they are journal records, which the relay sends after their files.

mod cache;
mod completeness;
mod formats;
mod restore;
mod saver;
mod scan;
mod snapshots;

pub(crate) use cache::SnapshotCache;
pub(crate) use restore::{is_resumed, restore};
pub(crate) use saver::FolderSaver;
pub(crate) use snapshots::{STATE as SNAPSHOT_STATE, record_start};

use agent_core::Exit;
use agent_runtime::attempt::Attempt;

/// Handles the end of the workload. Idempotent.
pub(crate) fn record_exit(attempt: &Attempt, exit: &Exit) {
    snapshots::record_exit(attempt, exit);
    restore::explain_failure(attempt, exit);
}
