//! Resumable transfers of blobs, for the agent and the command line.
//!
//! Large blobs move to and from the bucket by presigned URLs, in parallel parts. After any failure the client requests
//! new URLs, so an expired URL, a restarted store and a new leader are all handled alike.

mod bucket;
mod coordinator;
mod download;
mod upload;

pub use bucket::BucketClient;
pub use coordinator::{BlobServer, BlobStream, TransferFailure};
pub use download::{Sink, download};
pub use upload::{Progress, upload_direct};
