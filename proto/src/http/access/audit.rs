//! The audit log. Its entries are chained by hashes, so that later edits are detected.

use platform_spec::AuditEntry;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A page of the audit log.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AuditPage {
    /// Entries, oldest first if `after` was given, else newest first.
    pub entries: Vec<AuditEntry>,
    /// Number of matching entries that are not written to the database yet.
    pub waiting: u64,
    /// Numbers of the entries whose `detail` is withheld from an auditor, and whose hash the server has verified.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub redacted: Vec<u64>,
    /// Newest entry that the database must hold. Absent if the caller may not read all entries.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub head: Option<AuditHead>,
}

/// The newest audit entry according to the replicated state. It shows whether the database lacks entries.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(remote = "AuditHead")]
pub struct AuditHead {
    /// Sequence number of the entry, or 0 if the log is empty.
    pub sequence: u64,
    /// Hash of the entry.
    pub hash: String,
    /// Whether each coordinator has its own database, holding only the entries written while it was the leader.
    #[serde(default)]
    pub in_parts: bool,
}
platform_spec::serialize_both_names!(AuditHead: in_parts as "partial_database");
