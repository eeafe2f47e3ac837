//! The phases of a simulation, and the durations that several actors share.

use std::time::Duration;

/// Duration of the fault injection phase, after which all faults heal.
pub const FAULT_PHASE_US: u64 = 45_000_000;

/// Maximum duration of each stage after the faults. By the end of the last, all runs must have finished.
pub const STAGE_TIMEOUT_US: u64 = 400_000_000;

/// The wall clock when a simulation begins.
pub const EPOCH_US: u64 = 1_800_000_000_000_000;

pub const LEASE: Duration = Duration::from_secs(10);

/// Maximum write latency of a healthy disk.
pub const DISK_DELAY_US: u64 = 2_000;
