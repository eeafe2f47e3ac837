//! Scheduling decisions and their replay.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Scheduling and admission decisions.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct DecisionList {
    /// The newest decisions, oldest first.
    pub decisions: Vec<DecisionView>,
}

/// A decision to place, preempt, delay or reject a run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(remote = "DecisionView")]
pub struct DecisionView {
    /// Id of the decision.
    pub id: u64,
    /// Time at which the decision was recorded.
    pub at_us: u64,
    /// Raft log index of the cluster state on which the decision is based.
    pub index: u64,
    /// Clock time used as input to the decision.
    pub decided_us: u64,
    /// Version of the coordinator that decided.
    pub version: String,
    /// Id of the run. Absent if the submission was rejected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<String>,
    /// Tenant of the run.
    pub tenant: String,
    /// `granted` (the run got devices), `preempted`, `waits` or `refused` (the submission was rejected).
    pub verdict: String,
    /// With `granted` and `preempted`: number of the attempt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempt: Option<u32>,
    /// With `granted`: the devices of each rank.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<DecidedMember>,
    /// With `preempted`: the run that gets the devices.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claimant: Option<String>,
    /// With `preempted`: GPU time since the last checkpoint, in microseconds. This work is lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost_gpu_us: Option<u64>,
    /// With `waits`: the kind of reason, such as `over-quota`. Same values as `tier` in the run's explanation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tier: Option<String>,
    /// With `waits` and `refused`: the reason, in one sentence.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub summary: Option<String>,
    /// With `waits`: reasons why nodes do not fit, for example `3 of 4 nodes: model mismatch`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reasons: Vec<String>,
    /// With `refused`: who submitted the run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub actor: Option<String>,
    /// With `granted` and `preempted`: hexadecimal BLAKE3 hash of the scheduling plan that included this decision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan: Option<String>,
}
platform_spec::serialize_both_names!(DecisionView: claimant as "preemptor");

/// Devices granted to one rank of a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DecidedMember {
    /// Name of the node.
    pub node: String,
    /// Ids of the devices.
    pub devices: Vec<String>,
}

/// Result of recomputing a recorded decision from the cluster state on which it was based.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct DecisionReplay {
    /// The recorded decision.
    pub decision: DecisionView,
    /// Whether the replay matches the recorded decision.
    pub same: bool,
    /// The replayed decision, if it differs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instead: Option<String>,
    /// Version of the coordinator that ran the replay.
    pub version: String,
}
