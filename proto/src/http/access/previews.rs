//! The simulated effect of changing a quota or a budget.

use super::tenants::QuotaView;
use crate::http::{BudgetRequest, BudgetView, ErrorBody};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What setting or removing a quota would do.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct QuotaPreview {
    /// The quota as it is now.
    pub current: QuotaView,
    /// The effect on live runs.
    pub effect: ChangeEffect,
    /// Recent runs, replayed with the current and the proposed quota.
    pub replay: Option<WaitReplay>,
    /// Why recent runs could not be replayed.
    pub replay_error: Option<String>,
}

/// A change of a budget.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BudgetChange {
    /// The new settings. Omit to remove the budget.
    pub budget: Option<BudgetRequest>,
}

/// What setting or removing a budget would do.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct BudgetPreview {
    /// The budget as it is now, if it exists.
    pub current: Option<BudgetView>,
    /// The budget after the change, unless it is removed or the change is rejected.
    pub proposed: Option<BudgetView>,
    /// The effect on live runs.
    pub effect: ChangeEffect,
}

/// How the next minutes would differ with a change, assuming that no run is submitted or finishes.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ChangeEffect {
    /// Identifies the current settings. Pass it as `if_revision` when saving.
    pub revision: String,
    /// The error that saving would return.
    pub rejection: Option<ErrorBody>,
    /// Affected runs, grouped by what happens to them.
    pub groups: Vec<AffectedRuns>,
    /// Whether the simulation reached its limit, so that more runs may be affected.
    pub truncated: bool,
}

/// The runs that a change affects in one way.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AffectedRuns {
    /// `preempted`, `blocked` (by a quota or budget), `delayed` (others start instead), `borrowing` (continues above
    /// the quota), `started`, `spared` (no longer preempted), `unblocked` (but still queued), `guaranteed` or
    /// `stopped` (replicas, by a budget that stops production).
    pub outcome: String,
    /// Number of runs.
    pub count: u64,
    /// The oldest 50 of them.
    pub runs: Vec<AffectedRun>,
}

/// A run that a change affects.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AffectedRun {
    /// Id of the run.
    pub run: String,
    /// Name of the run.
    pub name: String,
    /// Tenant of the run.
    pub tenant: String,
    /// GPUs of the run, in thousandths.
    pub gpu_milli: u64,
    /// Details, such as the run that gets its GPUs.
    pub detail: Option<String>,
}

/// A replay of recent runs, as in `platform simulate --history`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct WaitReplay {
    /// Length of the period: 7 days, or 1 if the week takes too long to replay.
    pub days: u64,
    /// The tenants that had runs in the period.
    pub tenants: Vec<TenantWaits>,
}

/// One tenant's results in a replay.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TenantWaits {
    /// Name of the tenant.
    pub tenant: String,
    /// Runs submitted in the period.
    pub runs: u64,
    /// Results with the current quotas.
    pub current: ReplayedWaits,
    /// Results with the change.
    pub proposed: ReplayedWaits,
}

/// Waits, preemptions and rejections in a replay.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ReplayedWaits {
    /// Mean wait of the accepted runs.
    pub wait_mean_us: u64,
    /// 95th percentile of their waits.
    pub wait_p95_us: u64,
    /// Number of preemptions.
    pub preemptions: u64,
    /// Runs rejected at submission.
    pub rejected: u64,
}
