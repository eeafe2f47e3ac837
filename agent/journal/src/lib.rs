//! Reads the tracking journal (docs/reference/journal.md) and sends it to the store, in order and without gaps.
//!
//! The agent's relay and `platform sync` both use [`Sender`], each with its own [`Destination`]. The Python SDK must work
//! without this program, so it has a second implementation; `tests/e2e/compare_senders.py` compares the two.

mod batch;
mod reader;
mod sender;
mod spool;

pub use batch::{
    RecordBatch, SkippedLine, checkpoint_files, last_checkpoint_us, lost_record, referenced_files,
};
pub use cap_std::fs::Dir;
pub use reader::{JournalChunk, is_writer};
pub use sender::{Appended, Destination, SendError, Sender};
pub use spool::{Record, Writer, writers};
