//! Transfers of large files between clients and the bucket.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Smaller files go through the coordinator, which takes fewer requests.
pub const MIN_DIRECT_BYTES: u64 = 32 << 20;

/// Starts or continues an upload in parts.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UploadRequest {
    /// Size of the complete file.
    pub size_bytes: u64,
}

/// The state of an upload in parts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum UploadState {
    /// The file is small, or there is no bucket that can sign URLs. Use `PUT /v1/blobs/{sha256}`.
    #[default]
    Unsupported,
    /// Send the listed parts, if any, and repeat the request.
    Pending,
    /// The file is verified and stored.
    Stored,
}

/// The progress of an upload in parts, and what to send next.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct UploadStatus {
    /// What the client does next.
    pub state: UploadState,
    /// While pending: the bytes that the bucket has received.
    pub received_bytes: u64,
    /// While pending: the bytes that the coordinator has hashed.
    pub verified_bytes: u64,
    /// The next missing parts.
    pub parts: Vec<UploadPart>,
    /// Headers to send with each part. Do not send the platform's token.
    pub headers: BTreeMap<String, String>,
}

/// A range of the file, and where to send it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct UploadPart {
    /// Position of the first byte in the file.
    pub offset: u64,
    /// Length of the part.
    pub size_bytes: u64,
    /// Presigned URL for a PUT request. Status 412 means that the bucket already has the part.
    pub url: String,
}

/// Where to download a file.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct BlobLocation {
    /// Presigned URL for GET requests. If it is null, use `GET /v1/blobs/{sha256}`.
    pub url: Option<String>,
    /// Size of the file, if there is a URL.
    pub size_bytes: u64,
}
