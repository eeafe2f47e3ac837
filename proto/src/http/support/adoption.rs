//! Adoption: GPU time of runs, compared with GPU time of other processes.

use platform_spec::OffPlatformTotal;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How much of the GPU time in a period was used by runs of the platform, and how much by other processes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AdoptionReport {
    /// Start of the period, rounded down to a full hour.
    pub since_us: u64,
    /// End of the period.
    pub until_us: u64,
    /// Number of runs, including those that used no GPU.
    pub runs: u64,
    /// Number of users who had runs.
    pub users: u64,
    /// GPU time of runs, in microseconds: the share of each GPU multiplied by the time it was held.
    pub gpu_us: u64,
    /// GPU time of processes that belong to no run, in microseconds.
    pub off_platform_gpu_us: u64,
    /// `gpu_us` for the preceding period of equal length.
    pub earlier_gpu_us: u64,
    /// `off_platform_gpu_us` for the preceding period.
    pub earlier_off_platform_gpu_us: u64,
    /// GPU time outside the platform by user and command, largest first.
    pub off_platform: Vec<OffPlatformTotal>,
    /// Whether some of the runs used simulated GPUs.
    pub simulated: bool,
}
