//! Runs: submit, list, watch and explain.

use crate::http::{
    ArrayView, BudgetView, ElementCount, ElementView, MetricLatest, Progress, RunHoldView, RunSpec,
    StartEstimate, SweepRequest,
};
use platform_spec::Justification;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Request to submit a run, or an array of runs with `array` or `sweep`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SubmitRequest {
    /// Run specification.
    pub spec: RunSpec,
    /// Check the request and return its defaults, price and queue position, without submitting anything.
    #[serde(default)]
    pub dry_run: bool,
    /// With `dry_run`: also return a start estimate. This makes the request slower.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(alias = "start_estimate")]
    pub outlook: bool,
    /// Array indexes, for example `1,3,7`, `0-10:2` (step 2) or `0-99%8` (at most 8 at once).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub array: Option<String>,
    /// Submit an array with one run for each set of parameters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sweep: Option<SweepRequest>,
}

/// The submitted run or array or, with `dry_run`, a preview of the submission.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(remote = "SubmitResponse")]
pub struct SubmitResponse {
    /// The run. Absent with `dry_run` and for an array.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<RunView>,
    /// The array. Absent with `dry_run` and for a single run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub array: Option<ArrayView>,
    /// Number of runs in the array. The price and queue position in this response are for one run, not for all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub elements: Option<ElementCount>,
    /// The specification with all defaults filled in.
    pub spec: RunSpec,
    /// Names of the `spec` fields that were filled in with defaults.
    pub defaulted: Vec<String>,
    /// Total hourly price of the run, in millionths of the currency.
    pub price_per_hour_micro: u64,
    /// Whether the price is an upper bound, because cheaper GPU models also fit.
    #[serde(default)]
    pub price_at_most: bool,
    /// Currency, as an ISO 4217 code.
    pub currency: String,
    /// With `dry_run`: number of runs that would be ahead of this run in the queue.
    pub queue_ahead: u64,
    /// With `dry_run`: whether the run would start immediately.
    pub starts_now: bool,
    /// Pool in which the run would start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub starts_in_pool: Option<String>,
    /// Reason why the run would wait.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waits_because: Option<String>,
    /// Budgets that cover the run and that the caller may read.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub budgets: Vec<BudgetView>,
    /// Policy rules that the run violates, but that only warn instead of rejecting it.
    pub warnings: Vec<String>,
    /// Whether the run may get simulated GPUs.
    pub simulated: bool,
    /// Reasons why nodes do not fit, if the run would wait.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reasons: Vec<String>,
    /// Start estimate, if `start_estimate` was requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outlook: Option<StartEstimate>,
}
platform_spec::serialize_both_names!(SubmitResponse: outlook as "start_estimate");

/// A run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RunView {
    /// Id of the run, for example `run-17`.
    pub id: String,
    /// Run specification, with all defaults filled in, and with the current name.
    pub spec: RunSpec,
    /// Names of the environment variables whose values the caller may not read. `spec` leaves them out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hidden_environment: Vec<String>,
    /// Tenant that is charged.
    pub tenant: String,
    /// User who submitted it.
    pub user: String,
    /// `held` (not in the queue yet), `queued`, `assigned` (has devices), `preparing`, `running`, `stopping`,
    /// `succeeded`, `failed` or `cancelled`.
    pub state: String,
    /// Status detail: the current preparation step, the reason for waiting, or how the run ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
    /// Submission time.
    pub submitted_us: u64,
    /// Start time of the last attempt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_us: Option<u64>,
    /// End time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_us: Option<u64>,
    /// Exit code of the program.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit_code: Option<i32>,
    /// Exit code of `platform run` and `platform runs wait` for this run. Absent until it has ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_exit_code: Option<i32>,
    /// The run's position in its array, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub element: Option<ElementView>,
    /// Attempts, oldest first.
    pub attempts: Vec<AttemptView>,
    /// Cost up to now, in millionths of the currency.
    pub cost_micro: u64,
    /// GPU time up to now, in microseconds: the share of each GPU multiplied by the time it was held.
    pub gpu_us: u64,
    /// Currency, as an ISO 4217 code.
    pub currency: String,
    /// Whether the run uses or used simulated GPUs.
    pub simulated: bool,
    /// Idle status. Present while all of the run's GPUs are idle.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idle: Option<IdleView>,
    /// Latest exemption that allows the run's GPUs to be idle, with the reason given for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub justification: Option<Justification>,
    /// Hold from `platform runs hold`. An active run continues, and is held if it is requeued.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hold: Option<RunHoldView>,
    /// Nodes that still have to send files, metrics, models or logs of the ended run. Always empty in lists.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unsent: Vec<UnsentView>,
    /// Tags that were added with `platform runs tag`. Unlike the cost tags in `spec`, they are not on bills.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub added_tags: BTreeMap<String, String>,
    /// Thousandths of a GPU that the run counts as, if its GPU memory makes that more than the requested fraction.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub counted_gpu_milli: Option<u64>,
    /// Policy violations that were found after submission, such as a model registered above its GPU memory cap.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// Note that was written with `platform runs note`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
}

/// A node that still has to upload files, metrics, models or logs of an ended run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UnsentView {
    /// Name of the node.
    pub node: String,
    /// Whether the node is unreachable. It sends the remaining records when it reconnects.
    pub is_lost: bool,
    /// Whether the node's job on a host cluster has ended, so that the remaining records will never arrive.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_left: bool,
}

/// One attempt to execute a run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AttemptView {
    /// Number of the attempt, from 1.
    pub number: u32,
    /// Number that grows each time an attempt is placed on nodes. Reports with an older number are rejected.
    pub epoch: u64,
    /// `assigned` (has devices), `preparing`, `running`, `stopping` or `ended`.
    pub state: String,
    /// Pool in which the attempt runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool: Option<String>,
    /// Time at which devices were allocated.
    pub placed_us: u64,
    /// Time at which all ranks were running.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_us: Option<u64>,
    /// End time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_us: Option<u64>,
    /// Time of the last reported checkpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpointed_us: Option<u64>,
    /// Human-readable end reason.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end: Option<String>,
    /// Machine-readable end reason: `exited`, `signaled`, `time-limit`, `out-of-memory`, `launch-failed`, `fenced` (the
    /// node lost its lease), `lost`, `cancelled`, `preempted`, `evicted`, `quarantined`, `idle`, `member-failed` or
    /// `stopped`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end_kind: Option<String>,
    /// Ranks in order, one per node.
    pub members: Vec<MemberView>,
}

/// A rank: the part of an attempt that runs on one node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct MemberView {
    /// Name of the node.
    pub node: String,
    /// `assigned`, `preparing`, `running` or `ended`.
    pub state: String,
    /// Devices allocated to the rank.
    pub devices: Vec<GrantView>,
    /// How the node keeps the run within its GPU allocation, and what that mechanism cannot enforce.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub enforcement: Option<String>,
}

/// A device, or a share of one, granted to a run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct GrantView {
    /// Id of the device.
    pub device: String,
    /// Index on its node.
    pub index: u32,
    /// GPU model.
    pub model: String,
    /// Granted share of the device, in thousandths.
    pub share_milli: u32,
    /// Granted memory, in MiB.
    pub memory_mib: u64,
    /// Whether the device is simulated.
    pub simulated: bool,
}

/// A page of runs.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct RunList {
    /// Runs, newest first.
    pub runs: Vec<RunView>,
    /// With `collapse`: arrays, in place of their runs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub arrays: Vec<ArrayView>,
    /// Cursor to pass as `before` for the next page. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// Why runs may be missing from the list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub notice: Option<String>,
}

/// One line of the stream that watches a run: the run's state after a change.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct WatchLine {
    /// Raft log index at which the run had this state.
    pub index: u64,
    /// The run.
    pub run: RunView,
    /// Newest value of each metric, if any has changed.
    #[serde(default)]
    pub metrics: BTreeMap<String, MetricLatest>,
    /// Progress that the program has reported with `log_progress`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<Progress>,
    /// Whether the run has ended but nodes are still uploading its records. If so, another line follows.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_settling: bool,
}

/// Explanation of a run's current state.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(remote = "Explanation")]
pub struct Explanation {
    /// Id of the run.
    pub run: String,
    /// State of the run.
    pub state: String,
    /// Wait category: `over-quota`, `over-limit`, `over-budget`, `over-cap`, `waiting-for-preempted`,
    /// `waiting-for-nodes`, `waiting-for-capacity`, `waiting-for-gang`, `waiting-for-reserved`, `waiting-for-host`,
    /// `waiting-for-data`, `held`, `next-plan` (about to start) or `not-waiting`.
    pub tier: String,
    /// Why the run is in this state, in one sentence.
    pub summary: String,
    /// Reasons why nodes do not fit, for example `3 of 4 nodes: model mismatch`.
    pub reasons: Vec<String>,
    /// Number of the tenant's runs ahead of this one in the queue.
    pub queue_ahead: u64,
    /// Estimated start time, and what the run is waiting for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outlook: Option<StartEstimate>,
    /// Suggested next step.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
}
platform_spec::serialize_both_names!(Explanation: outlook as "start_estimate");

/// Details of a cancellation.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CancelRequest {
    /// Reason, for the audit log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// Idle status of a live run's GPUs.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct IdleView {
    /// Time at which the GPUs became idle.
    pub since_us: u64,
    /// When the user was warned about the idle GPUs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warned_us: Option<u64>,
    /// Time at which the run is stopped if still idle. Absent before the warning, or if the policy only warns.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop_at_us: Option<u64>,
    /// Cost of the idle time, in millionths of the currency.
    pub cost_micro: u64,
}

/// Request to temporarily exempt a run from being stopped for idle GPUs.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct JustifyRequest {
    /// Reason, for the audit log.
    pub reason: String,
    /// Duration of the exemption. Defaults to the maximum that the policy allows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub for_ms: Option<u64>,
    /// Return what would happen, without changing anything.
    #[serde(default)]
    pub dry_run: bool,
}
