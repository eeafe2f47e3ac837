//! Files in an object store.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A request to store all files in a bucket.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BucketRequest {
    /// `s3://BUCKET/PREFIX`, `gs://BUCKET/PREFIX` or `az://CONTAINER/PREFIX`.
    pub url: String,
    /// Use the prefix even if it belongs to another installation, whose files may then be deleted.
    #[serde(default)]
    pub take_over: bool,
    /// Only check that the bucket can be read, and count the files.
    #[serde(default)]
    pub dry_run: bool,
}

/// Status of the bucket, as the leader sees it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct BucketView {
    /// The bucket and the prefix.
    pub url: String,
    /// Number of files in the bucket, if it could be listed.
    pub files: Option<usize>,
    /// Why files cannot be stored there now.
    pub problem: Option<String>,
}

/// Where the files are. `files` is the sum of `in_bucket`, `only_on_disks` and `unavailable`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct FileCounts {
    /// The bucket and the prefix, if one is set.
    pub url: Option<String>,
    /// Why files cannot be stored in the bucket now.
    pub problem: Option<String>,
    /// Number of files that are stored or referenced.
    pub files: usize,
    /// Number of files in the bucket.
    pub in_bucket: usize,
    /// Total size of the files in the bucket.
    pub bucket_bytes: u64,
    /// Number of files that are on a coordinator's disk and not in the bucket.
    pub only_on_disks: usize,
    /// Total size of the files on the leader's disk. Only a dry run measures it.
    pub disk_bytes: Option<u64>,
    /// Number of files that neither the bucket nor a reachable coordinator has.
    pub unavailable: usize,
    /// SHA-256 of up to 100 unavailable files.
    pub unavailable_files: Vec<String>,
    /// The files on each coordinator's disk.
    pub coordinators: Vec<FilesOnDisk>,
}

/// The files on one coordinator's disk.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct FilesOnDisk {
    /// Id of the coordinator.
    pub id: u64,
    /// Number of files, if the coordinator responded.
    pub files: Option<usize>,
}
