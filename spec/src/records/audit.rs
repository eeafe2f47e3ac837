//! The entries of the audit log, and the hashes that chain them.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An audit log entry, which records one change. It holds the previous entry's hash, so that tampering is detected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AuditEntry {
    /// Sequence number, starting at 1 with no gaps.
    pub sequence: u64,
    /// When the change was made.
    pub at_us: u64,
    /// Who made the change: `user:ana@nlp`, `agent:node-1` or `leader`.
    pub actor: String,
    /// What was done, for example `run.submit`.
    pub action: String,
    /// What was changed, for example `run-17`.
    pub subject: String,
    /// Details, as a short text.
    pub detail: String,
    /// Hash of the previous entry. Empty for the first entry.
    pub previous: String,
    /// BLAKE3 hash in hexadecimal. Its input is `sequence` and `at_us` as 8 bytes each, then `actor`, `action`,
    /// `subject`, `detail` and `previous`, each after its length in 8 bytes. All numbers are little-endian.
    pub hash: String,
}

impl AuditEntry {
    /// Computes the entry's hash. Fields are length-prefixed, so moving text between fields changes the hash.
    pub fn expected_hash(&self) -> String {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&self.sequence.to_le_bytes());
        hasher.update(&self.at_us.to_le_bytes());
        for field in [
            &self.actor,
            &self.action,
            &self.subject,
            &self.detail,
            &self.previous,
        ] {
            hasher.update(&(field.len() as u64).to_le_bytes());
            hasher.update(field.as_bytes());
        }
        hasher.finalize().to_hex().to_string()
    }
}
