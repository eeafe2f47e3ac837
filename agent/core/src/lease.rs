//! Deadlines for stopping ranks before the node's lease, its time-limited permission to run them, expires.

use serde::{Deserialize, Serialize};

/// Ranks that need the node's lease get SIGTERM a quarter of its length before it expires, but at most this early.
const MAX_MARGIN_US: u64 = 5_000_000;

/// The coordinator's time-limited permission for this node to run ranks whose assignment sets `fence`. Uses
/// CLOCK_BOOTTIME, which keeps counting during suspend. Serialized as a pair for compatibility with older agents.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "(u64, u64)", into = "(u64, u64)")]
pub struct Lease {
    pub length_us: u64,
    pub end_us: u64,
}

impl Lease {
    /// Returns when the ranks that need this lease get SIGTERM, unless it is renewed first.
    pub fn stop_at_us(self) -> u64 {
        self.end_us.saturating_sub(self.margin_us())
    }

    /// Returns when the ranks that need this lease get SIGKILL: halfway between SIGTERM and lease expiry.
    pub fn kill_at_us(self) -> u64 {
        self.stop_at_us().saturating_add(self.grace_us())
    }

    fn grace_us(self) -> u64 {
        self.margin_us() / 2
    }

    fn margin_us(self) -> u64 {
        (self.length_us / 4).min(MAX_MARGIN_US)
    }
}

impl From<(u64, u64)> for Lease {
    fn from((length_us, end_us): (u64, u64)) -> Self {
        Self { length_us, end_us }
    }
}

impl From<Lease> for (u64, u64) {
    fn from(lease: Lease) -> Self {
        (lease.length_us, lease.end_us)
    }
}
