//! Runs: submit, list, watch and explain.

use crate::http::{
    ArrayView, BudgetView, ElementCount, ElementView, MetricLatest, Progress, RunSpec,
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
    /// What to run.
    pub spec: RunSpec,
    /// Check the request and return the plan, without submitting anything.
    #[serde(default)]
    pub dry_run: bool,
    /// With `dry_run`: also return what the run would wait for, and when it would start. This takes the server longer.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(alias = "start_estimate")]
    pub outlook: bool,
    /// Submit an array with these indexes, for example `1,3,7`, `0-10:2` (every second) or `0-99%8` (at most 8 at
    /// once).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub array: Option<String>,
    /// Submit an array with one run for each set of parameters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sweep: Option<SweepRequest>,
}

/// The submitted run or array, or the plan of a dry run.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(remote = "SubmitResponse")]
pub struct SubmitResponse {
    /// The run. Absent with `dry_run` and for an array.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<RunView>,
    /// The array. Absent with `dry_run` and for a single run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub array: Option<ArrayView>,
    /// Number of runs of an array. Price and position are those of one run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub elements: Option<ElementCount>,
    /// The specification with all defaults filled in.
    pub spec: RunSpec,
    /// Names of the fields that were filled in.
    pub defaulted: Vec<String>,
    /// Price of the whole run for each hour, in millionths of the currency.
    pub price_per_hour_micro: u64,
    /// Whether the price may be lower, because cheaper GPU models fit, too.
    #[serde(default)]
    pub price_at_most: bool,
    /// Currency, as an ISO 4217 code.
    pub currency: String,
    /// With `dry_run`: number of runs ahead of it in the queue.
    pub queue_ahead: u64,
    /// With `dry_run`: whether it would start at once.
    pub starts_now: bool,
    /// Pool in which it would start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub starts_in_pool: Option<String>,
    /// Why it would wait.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waits_because: Option<String>,
    /// Budgets to which it is charged, as far as the caller may read them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub budgets: Vec<BudgetView>,
    /// Rules of the policy that the run breaks, but that only warn.
    pub warnings: Vec<String>,
    /// Whether it may get simulated GPUs.
    pub simulated: bool,
    /// How many nodes lack what, if it would wait.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reasons: Vec<String>,
    /// What it would wait for, if `start_estimate` was requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outlook: Option<StartEstimate>,
}
platform_spec::serialize_both_names!(SubmitResponse: outlook as "start_estimate");

/// A run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RunView {
    /// Id of the run, for example `run-17`.
    pub id: String,
    /// Its specification, with all defaults filled in.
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
    /// What its node is preparing, why the run waits, or how it ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
    /// When it was submitted.
    pub submitted_us: u64,
    /// When its last attempt started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_us: Option<u64>,
    /// When it ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_us: Option<u64>,
    /// Exit code of its program.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit_code: Option<i32>,
    /// Exit code of `platform run` and `platform runs wait` for this run. Absent until it has ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_exit_code: Option<i32>,
    /// Its place in an array, if it belongs to one.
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
    /// Whether it uses or used simulated GPUs.
    pub simulated: bool,
    /// Present while all its GPUs are idle.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idle: Option<IdleView>,
    /// Newest reason that was given for idle GPUs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub justification: Option<Justification>,
    /// Nodes that still have to send files, metrics, models or logs of the ended run. Always empty in lists.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unsent: Vec<UnsentView>,
}

/// A node that still has to send records of an ended run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UnsentView {
    /// Name of the node.
    pub node: String,
    /// Whether the node does not answer. It sends the rest when it is back.
    pub is_lost: bool,
}

/// One attempt to execute a run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AttemptView {
    /// Number of the attempt, from 1.
    pub number: u32,
    /// Number that grows with each grant of devices. Reports with an older one are refused.
    pub epoch: u64,
    /// `assigned` (has devices), `preparing`, `running`, `stopping` or `ended`.
    pub state: String,
    /// Pool in which it runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool: Option<String>,
    /// When it got its devices.
    pub placed_us: u64,
    /// When all its members were running.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_us: Option<u64>,
    /// When it ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_us: Option<u64>,
    /// When the program last reported that its work is saved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpointed_us: Option<u64>,
    /// How it ended, for people.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end: Option<String>,
    /// How it ended, for programs: `exited`, `signaled`, `time-limit`, `out-of-memory`, `launch-failed`, `fenced`,
    /// `lost`, or why it was stopped: `cancelled`, `preempted`, `evicted`, `quarantined`, `idle`, `member-failed`,
    /// `stopped`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end_kind: Option<String>,
    /// Members, by rank. A run on one node has one member.
    pub members: Vec<MemberView>,
}

/// The part of an attempt on one node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct MemberView {
    /// Name of the node.
    pub node: String,
    /// `assigned`, `preparing`, `running` or `ended`.
    pub state: String,
    /// Devices that it holds or held.
    pub devices: Vec<GrantView>,
    /// How the node enforces limits of GPU use, and what this does not cover.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub enforcement: Option<String>,
}

/// A device, or a part of one, that a run was granted.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct GrantView {
    /// Id of the device.
    pub device: String,
    /// Index on its node.
    pub index: u32,
    /// GPU model.
    pub model: String,
    /// Granted part of the device, in thousandths.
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
    /// Pass it as `before` for the next page. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// Why runs may be missing from the list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub notice: Option<String>,
}

/// The state of a run after a change.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct WatchLine {
    /// Log index of this state.
    pub index: u64,
    /// The run.
    pub run: RunView,
    /// Newest value of each metric, if any has changed.
    #[serde(default)]
    pub metrics: BTreeMap<String, MetricLatest>,
    /// Progress that the program has reported with `log_progress`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<Progress>,
    /// Whether the run has ended but nodes still send its records. Another line follows.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_settling: bool,
}

/// Why a run waits, runs or has ended.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(remote = "Explanation")]
pub struct Explanation {
    /// Id of the run.
    pub run: String,
    /// State of the run.
    pub state: String,
    /// What it waits for: `over-quota`, `over-limit`, `over-budget`, `over-cap`, `waiting-for-preempted`,
    /// `waiting-for-nodes`, `waiting-for-capacity`, `waiting-for-gang`, `waiting-for-reserved`, `held`, `next-plan` (it
    /// starts next) or `not-waiting`.
    pub tier: String,
    /// The reason, in one sentence.
    pub summary: String,
    /// How many nodes lack what, for example `3 of 4 nodes: model mismatch`.
    pub reasons: Vec<String>,
    /// Number of its tenant's runs ahead of it in the queue.
    pub queue_ahead: u64,
    /// What it waits for and when it is expected to start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outlook: Option<StartEstimate>,
    /// What to do next.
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

/// Tells since when the GPUs of a live run are idle.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct IdleView {
    /// Since when they are idle.
    pub since_us: u64,
    /// When the user was warned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warned_us: Option<u64>,
    /// When the run is stopped if its GPUs stay idle. Absent: no warning was sent yet, or the policy stops no runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop_at_us: Option<u64>,
    /// Cost of the idle time, in millionths of the currency.
    pub cost_micro: u64,
}

/// Allows the GPUs of a run to be idle for a time.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct JustifyRequest {
    /// Reason, for the audit log.
    pub reason: String,
    /// For how long. Absent: the longest time that the policy allows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub for_ms: Option<u64>,
    /// Return what would happen, without changing anything.
    #[serde(default)]
    pub dry_run: bool,
}
