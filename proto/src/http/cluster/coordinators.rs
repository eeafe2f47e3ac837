//! Coordinator cluster status, membership and joining.

use super::bucket::BucketView;
use super::recovery::ClusterKeys;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Cluster status as seen by the leader or, if there is none, by the responding coordinator.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterView {
    /// Id of the leader, or 0 if there is none.
    pub leader: u64,
    /// Raft term, which grows with each election.
    pub term: u64,
    /// Highest log index that a majority of the coordinators has stored.
    pub commit_index: u64,
    /// Feature level that all coordinators support. New features are available after the last coordinator is upgraded.
    pub feature_level: u32,
    /// Coordinators, by id. Empty for a standalone coordinator.
    pub coordinators: Vec<CoordinatorView>,
    /// SHA-256 fingerprint of the cluster CA, in hexadecimal. Clients use it to verify the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authority: Option<String>,
    /// File replication and disk status. Absent without a leader, and until all coordinators have feature level 16.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage: Option<StorageView>,
}

/// Replication of stored files. Only copies on reachable coordinators count.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct StorageView {
    /// Number of files.
    pub files: usize,
    /// Number of files that are stored on some coordinators, but not on all.
    pub under_replicated: usize,
    /// Number of files that are stored on exactly one coordinator.
    pub single_copy: usize,
    /// Number of files that no reachable coordinator has.
    pub unavailable: usize,
    /// SHA-256 of up to 100 unavailable files. Only platform administrators get them.
    pub unavailable_files: Vec<String>,
    /// How many more coordinators can fail without making a file unreadable or blocking changes and uploads.
    pub may_fail: usize,
    /// File store status of each coordinator that responded.
    pub coordinators: Vec<FileStoreView>,
    /// The bucket, if one is set. The files in it count as fully replicated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bucket: Option<BucketView>,
}

/// The file store of one coordinator.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct FileStoreView {
    /// Id of the coordinator.
    pub id: u64,
    /// Number of files missing from this coordinator.
    pub missing_files: usize,
    /// Disk status. Absent if the file system reports no size.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<CoordinatorDisk>,
}

/// The disk that holds a coordinator's stored files or the one that holds its Raft log, whichever is fuller.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct CoordinatorDisk {
    /// `ok`, `low`, or `full` (it accepts no files).
    pub state: String,
    /// Free space, including `reserve_bytes`.
    pub free_bytes: u64,
    /// Space reserved for the replicated log.
    pub reserve_bytes: u64,
}

/// Contents of a full backup, in addition to the snapshot and the database dump.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct BackupContents {
    /// SHA-256 of every file that is stored or referenced.
    pub files: Vec<String>,
    /// Those of the files that have no reachable copy.
    #[serde(default)]
    pub unavailable: Vec<String>,
    /// Whether the coordinators share no database, so that a dump has only the leader's part.
    pub partial_database: bool,
}

/// One coordinator of a cluster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(remote = "CoordinatorView")]
pub struct CoordinatorView {
    /// Id of the coordinator. Ids are never reused.
    pub id: u64,
    /// Address, as `HOST:PORT`.
    pub address: String,
    /// `leader`, `voter`, `learner` (receives the log and has no vote yet), `joining` or `leaving`.
    pub state: String,
    /// Whether the coordinator has responded recently.
    pub heard: bool,
    /// Upper bound on the number of Raft log entries by which this coordinator lags behind the leader.
    pub behind_entries: u64,
    /// Feature level that the coordinator supports.
    pub feature_level: u32,
}
platform_spec::serialize_both_names!(CoordinatorView: heard as "reachable");

/// Request for a single-use join token for a coordinator or agent, valid for one hour.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct JoinTokenRequest {
    /// `coordinator` or `agent`.
    pub role: String,
    /// Name of the node. Required for an agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
}

/// A new join token. It is shown only once.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct JoinTokenCreated {
    /// The token.
    pub token: String,
    /// Expiry time.
    pub expires_us: u64,
    /// Addresses of the coordinators. Each of them accepts the token.
    pub addresses: Vec<String>,
}

/// Request of a new coordinator or agent to join the cluster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct JoinRequest {
    /// Secret part of the join token.
    pub secret: String,
    /// Certificate signing request (PKCS #10, PEM).
    pub certificate_request: String,
    /// Address at which a new coordinator is reached, as `HOST:PORT`. Absent for an agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// Feature level that the joining coordinator or agent supports.
    pub feature_level: u32,
}

/// Credentials of a new coordinator or agent.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct JoinAnswer {
    /// Id of the credential, by which it can be revoked.
    pub credential: String,
    /// Issued certificate (PEM).
    pub certificate: String,
    /// Certificate of the cluster's certificate authority (PEM).
    pub authority: String,
    /// Addresses of all coordinators, by id.
    pub coordinators: BTreeMap<u64, String>,
    /// Assigned id and CA key. Present only if a coordinator joined, not an agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub coordinator: Option<NewCoordinator>,
}

/// Additional credentials for a joining coordinator.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NewCoordinator {
    /// Assigned coordinator id.
    pub id: u64,
    /// Private key of the certificate authority (PEM): every coordinator signs certificates.
    pub authority_key: String,
    /// All shared keys. Absent before feature level 17, when they were derived from `authority_key`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keys: Option<ClusterKeys>,
}

/// The cluster's certificate authority. Check its fingerprint before you trust it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AuthorityView {
    /// Certificate (PEM).
    pub certificate: String,
}

/// Request for a new certificate.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RenewalRequest {
    /// Certificate signing request (PKCS #10, PEM).
    pub certificate_request: String,
}

/// A new certificate.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RenewalAnswer {
    /// Certificates of the CAs to trust from now on (PEM).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authority: Option<String>,
    /// Certificate (PEM).
    pub certificate: String,
    /// Addresses of all coordinators, by id.
    pub coordinators: BTreeMap<u64, String>,
}

/// Sent by a coordinator when it starts, because its address or version may have changed.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CoordinatorAnnouncement {
    /// Address of the coordinator, as `HOST:PORT`.
    pub address: String,
    /// Feature level that the coordinator supports.
    pub feature_level: u32,
}

/// Request to make another coordinator the leader.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LeaderRequest {
    /// Id of the coordinator that should lead.
    pub coordinator: u64,
}
