//! When a node must stop what is fenced: the one place that says so, for the agent and for the watchdog
//! that does the same when the agent cannot.

use serde::{Deserialize, Serialize};

/// The margin before the lease's end is a quarter of it, and never more than this.
const MAX_MARGIN_US: u64 = 5_000_000;

/// The right to hold what is fenced, by CLOCK_BOOTTIME: that clock goes on while a machine sleeps.
///
/// On disk it is a pair, as agents before this type have written it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "(u64, u64)", into = "(u64, u64)")]
pub struct Lease {
    /// How long it is.
    pub length_us: u64,
    /// When it ends.
    pub end_us: u64,
}

impl Lease {
    /// When what is fenced is asked to end.
    pub fn stop_at_us(self) -> u64 {
        self.end_us.saturating_sub(self.margin_us())
    }

    /// When what has not ended by then is killed: half of the margin is left for it to be gone.
    pub fn kill_at_us(self) -> u64 {
        self.stop_at_us().saturating_add(self.grace_us())
    }

    /// The longest from the one to the other.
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
