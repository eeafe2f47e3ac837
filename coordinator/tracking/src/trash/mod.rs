//! The trash: deleted runs, artifacts and model versions that can still be restored.
//!
//! A deleted artifact or model version moves out of its table into a trash entry, so no query has to filter it. A run has
//! too many rows to move: it is marked with `deleted_us`, and its entry only says when to erase it. Entries count as
//! references to their files. Erasing removes rows; the garbage collector frees the files.

mod artifacts;
mod entry;
mod models;
mod operations;
mod retention;
mod runs;

pub use entry::{TrashContent, TrashEntry, TrashKind, TrashOwners};
pub use runs::RunContents;
