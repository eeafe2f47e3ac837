//! Records of scheduling and admission decisions. A decision can be replayed from its log index and time: the state at
//! an index is deterministic (invariant I11), and planning and admission depend only on state and time.

use crate::{DeviceId, NodeName, RunId, TenantName};
use serde::{Deserialize, Serialize};

/// A scheduling or admission decision about one run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decision {
    /// Log index of the state that the decision was based on.
    pub index: u64,
    pub now_us: u64,
    /// Version of the coordinator that made the decision.
    pub version: String,
    /// Affected run, or `None` if the submission was rejected.
    pub run: Option<RunId>,
    pub tenant: TenantName,
    pub verdict: Verdict,
}

/// Outcome of a decision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    Granted {
        attempt: u32,
        /// Placement of each rank, in rank order.
        members: Vec<GrantedRank>,
        /// Digest of the full scheduling plan.
        plan: String,
    },
    Preempted {
        attempt: u32,
        claimant: RunId,
        /// Unsaved work that was lost, in GPU-microseconds.
        lost_gpu_us: u64,
        /// Digest of the full scheduling plan.
        plan: String,
    },
    /// The run is blocked at the head of its tenant's queue in its pool.
    Waits {
        /// Kind of reason why the run waits, such as `over-quota`.
        tier: String,
        summary: String,
        /// Reasons why nodes do not fit, such as `3 of 4 nodes: model mismatch`.
        reasons: Vec<String>,
    },
    Refused {
        actor: String,
        message: String,
    },
}

/// Placement of one rank.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrantedRank {
    pub node: NodeName,
    pub devices: Vec<DeviceId>,
}
