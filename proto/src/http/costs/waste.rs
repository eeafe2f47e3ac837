//! The bill, split by what the GPUs were used for.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Costs of a period, split into useful time and kinds of waste.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct WasteReport {
    /// Key by which costs are grouped.
    pub by: String,
    /// Start of the period.
    pub since_us: u64,
    /// End of the period.
    pub until_us: u64,
    /// Currency of the prices.
    pub currency: String,
    /// Whether some of the GPUs were simulated.
    pub simulated: bool,
    /// The groups, in the order of the cost report.
    pub rows: Vec<WasteRow>,
    /// All groups together.
    pub total: WasteRow,
}

/// One group. The five parts add up to `billed`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct WasteRow {
    /// Value of the key. Empty: the runs have none.
    pub key: String,
    /// What the cost report has for this group.
    pub billed: GpuCost,
    /// Everything that is in none of the other parts.
    pub useful: GpuCost,
    /// From the allocation until the program started.
    pub starting: GpuCost,
    /// While all GPUs of a run were idle.
    pub idle: GpuCost,
    /// From the last activity of a run that stalled and has not recovered.
    pub stalled: GpuCost,
    /// From the last checkpoint until an attempt failed or was preempted.
    pub lost: GpuCost,
}

/// GPU time and its cost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct GpuCost {
    /// GPU time in microseconds.
    pub gpu_us: u64,
    /// Cost in millionths of the currency.
    pub cost_micro: u64,
}
