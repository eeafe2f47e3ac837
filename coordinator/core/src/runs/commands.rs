//! Commands by which users control runs and agents report on them.

pub use super::holds::{HoldRuns, ReleaseRuns, ReleaseSelection};
pub use super::updates::{UpdateRuns, UpdatedRun};

use super::RankEnd;
use crate::audit::{Record, spec_record};
use crate::state::{ApplyResult, CommandHandler, Event, State};
use platform_spec::{
    ACTUAL_END_TIME_LEVEL, Epoch, HEALTH_LEVEL, NodeName, RESULTS_LEVEL, RankKey, RankPhase, Role,
    RunId, TenantName, UserName, WorkloadSpec,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Submit {
    /// The spec as submitted. `apply` fills in the defaults.
    pub spec: Box<WorkloadSpec>,
    /// Tenant of the submitter.
    pub tenant: TenantName,
    pub user: UserName,
    /// Role of the submitter's token. `None` in entries that predate priority classes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<Role>,
}

impl CommandHandler for Submit {
    fn feature_level(&self) -> u32 {
        self.spec.feature_level()
    }

    fn apply(&self, state: &mut State, actor: &str) -> ApplyResult {
        state.submit(&self.spec, &self.tenant, &self.user, self.role, actor)
    }

    fn subject(&self, events: &[Event]) -> String {
        events
            .iter()
            .find_map(|event| match event {
                Event::RunQueued { run, .. } | Event::RunHeld { run, .. } => Some(run.to_string()),
                _ => None,
            })
            .unwrap_or_default()
    }

    fn record(&self, _state: &State) -> Record {
        spec_record(&self.spec, &self.tenant, &self.user, self.role)
    }
}

/// Stop a run, queued or active.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Cancel {
    pub run: RunId,
    pub reason: Option<String>,
}

impl CommandHandler for Cancel {
    fn apply(&self, state: &mut State, actor: &str) -> ApplyResult {
        state.cancel(self.run, actor, self.reason.clone())
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.run.to_string()
    }

    fn record(&self, _state: &State) -> Record {
        Record::default().with("reason", &self.reason)
    }
}

/// Audit an exec session or a port forward into an active run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Enter {
    pub run: RunId,
    pub member: u32,
    /// The command that was executed or the port that was forwarded, for the audit log.
    pub purpose: String,
}

impl CommandHandler for Enter {
    fn feature_level(&self) -> u32 {
        HEALTH_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.record_exec(self.run, self.member)
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.run.to_string()
    }

    fn record(&self, _state: &State) -> Record {
        Record::default()
            .with("member", &self.member)
            .with("purpose", &self.purpose)
    }
}

/// Record a node's status reports for its ranks.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Report {
    pub node: NodeName,
    /// Reports, oldest first.
    pub members: Vec<RankReport>,
}

impl CommandHandler for Report {
    fn feature_level(&self) -> u32 {
        let is_measured = self.members.iter().any(|member| member.held_us.is_some());
        if is_measured {
            ACTUAL_END_TIME_LEVEL
        } else {
            1
        }
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        Ok(state.apply_reports(&self.node, &self.members))
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.node.to_string()
    }

    fn record(&self, _state: &State) -> Record {
        let members = self.members.iter().map(|report| {
            let RankKey {
                run,
                attempt,
                member,
            } = report.key;
            (format!("{run}/{attempt}/{member}"), report.phase)
        });
        Record::default().with_list("members", members)
    }
}

/// Record the ranks with unsent data on an unresponsive node, before it is declared lost.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NoteUnsent {
    pub node: NodeName,
    pub members: BTreeSet<RankKey>,
}

impl CommandHandler for NoteUnsent {
    fn feature_level(&self) -> u32 {
        RESULTS_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.record_unsent(&self.node, &self.members)
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.node.to_string()
    }

    fn record(&self, _state: &State) -> Record {
        Record::default().with("members", &self.members.len())
    }
}

/// A node's status report for one rank.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RankReport {
    pub key: RankKey,
    pub epoch: Epoch,
    pub phase: RankPhase,
    pub detail: Option<String>,
    /// Exit status, set in phase `Ended`.
    pub end: Option<RankEnd>,
    /// Mechanism by which the node enforces the rank's resource limits.
    pub enforcement: Option<String>,
    /// Time of the last checkpoint, by the node's clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpointed_us: Option<u64>,
    /// Serving address, while the replica is ready.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// How long the rank has held its resources, by the node's monotonic clock. `None` if the agent did not measure it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_us: Option<u64>,
}
