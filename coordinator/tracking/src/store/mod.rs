//! The handle of an open store, and the requests that it sends to the writer task.

pub(crate) mod change;
pub(crate) mod handle;
pub(crate) mod requests;
mod vacuum;

pub use handle::{Tracking, VersionAllocator};
