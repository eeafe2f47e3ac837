//! Messages between processes: the agent protocol (gRPC) and the HTTP/JSON types.
//!
//! Types that the replicated state or the database also use are declared in `platform_spec`. The types here are only
//! used at process boundaries: the API, agent sessions and the CLI.

// Require doc comments, because the API reference is generated from them.
#![warn(missing_docs)]

pub mod frames;
pub mod http;
pub mod workspace_saves;

/// The agent protocol, generated from `proto/platform/agent/v1/agent.proto`.
#[allow(missing_docs, clippy::all)]
pub mod agent {
    include!("../generated/platform.agent.v1.rs");
}

/// The protocol between coordinators, generated from `proto/platform/peer/v1/peer.proto`.
#[allow(missing_docs, clippy::all)]
pub mod peer {
    include!("../generated/platform.peer.v1.rs");
}

/// Version of the agent protocol that this build speaks.
pub const AGENT_PROTOCOL_VERSION: u32 = 1;

/// Metadata key of a gRPC error which says that the coordinator is up, but cannot reach the store that has a file.
pub const STORE_OUTAGE_HEADER: &str = "platform-store-outage";

/// Metadata of a `GetBlob` response that starts at the requested offset. Older coordinators ignore the offset.
pub const BLOB_OFFSET_HEADER: &str = "platform-blob-offset";
