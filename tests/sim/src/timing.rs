//! The phases of a simulation, and the durations that several actors share.

use std::time::Duration;

/// For so long things go wrong; then all faults heal, and everything must come to an end.
pub const FAULT_PHASE_US: u64 = 45_000_000;

/// By when it must.
pub const DEADLINE_US: u64 = FAULT_PHASE_US + 400_000_000;

/// The wall clock when a simulation begins.
pub const EPOCH_US: u64 = 1_800_000_000_000_000;

/// Lease granted to agents.
pub const LEASE: Duration = Duration::from_secs(10);

/// The longest write of a disk that is well.
pub const DISK_DELAY_US: u64 = 2_000;
