//! Persists the node's lease (its time-limited permission from the coordinator to run work) across agent restarts.

use agent_core::Lease;
use agent_host::clock;
use std::path::Path;
use std::time::Duration;

pub(crate) const LEASE_FILE: &str = "lease.json";
/// Lease length assumed if the lease file is corrupt: long enough for a reachable coordinator to renew the lease.
const FALLBACK_LEASE: Duration = Duration::from_secs(10);

/// The contents of `lease.json`.
#[derive(Debug, Default, Clone, PartialEq, serde::Serialize, serde::Deserialize)]
pub(crate) struct LeaseRecord {
    pub(super) boot_id: String,
    pub(super) session_epoch: u64,
    pub(super) lease: Option<Lease>,
}

impl LeaseRecord {
    pub(super) fn read(folder: &Path, boot_id: &str) -> Self {
        let path = folder.join(LEASE_FILE);
        // Ignore an empty file. It results from a machine crash, after which no workload is left to stop.
        let bytes = match std::fs::read(&path) {
            Ok(bytes) if !bytes.is_empty() => bytes,
            _ => return Self::default(),
        };
        serde_json::from_slice(&bytes).unwrap_or_else(|error| {
            tracing::error!(path = %path.display(), %error, "the lease file is corrupt: unless a coordinator responds within {FALLBACK_LEASE:?}, runs on this \
             node are stopped because they may have been restarted elsewhere");
            let length_us = FALLBACK_LEASE.as_micros() as u64;
            let end_us = clock::now().boottime_us.saturating_add(length_us);
            Self {
                boot_id: boot_id.to_owned(),
                session_epoch: 0,
                lease: Some(Lease { length_us, end_us }),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn corrupt_lease_file_yields_short_lease() {
        let folder = tempfile::tempdir().unwrap();
        let read = || LeaseRecord::read(folder.path(), "b");
        assert_eq!(read(), LeaseRecord::default());
        std::fs::write(folder.path().join(LEASE_FILE), "{\"boot_id\":\"b\",\"sess").unwrap();
        let lease = read().lease.unwrap();
        assert!(lease.end_us <= clock::now().boottime_us + lease.length_us);
        assert_eq!(lease.length_us, 10_000_000);
    }
}
