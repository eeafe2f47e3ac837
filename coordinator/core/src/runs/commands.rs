//! Commands by which users control runs and agents report on them.

use super::types::RankEnd;
use crate::audit::{Record, spec_record};
use crate::state::{ApplyResult, CommandHandler, Event, State};
use platform_spec::{
    ACTUAL_END_TIME_LEVEL, Epoch, HEALTH_LEVEL, NodeName, RESULTS_LEVEL, RankKey, RankPhase, Role,
    RunId, TenantName, UserName, WorkloadSpec,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Queue a run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Submit {
    /// As submitted; resolved in `apply`.
    pub spec: Box<WorkloadSpec>,
    /// Tenant of the submitter.
    pub tenant: TenantName,
    /// Submitter.
    pub user: UserName,
    /// Role of the submitter's token; absent in entries written before priorities had classes.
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
    /// Run.
    pub run: RunId,
    /// Why.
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

/// Record that somebody starts a program in a live run, or connects to one of its ports.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Enter {
    /// Run.
    pub run: RunId,
    /// Rank of the member.
    pub member: u32,
    /// What for, in words.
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

/// Record what a node reports of the members that run there.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Report {
    /// Node.
    pub node: NodeName,
    /// In order.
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

/// Record which members a silent node, soon to be declared lost, has unsent records of.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NoteUnsent {
    /// Node.
    pub node: NodeName,
    /// All of them.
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

/// What a node says of one member.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RankReport {
    /// Member.
    pub key: RankKey,
    /// Epoch it was granted with.
    pub epoch: Epoch,
    /// Where it is.
    pub phase: RankPhase,
    /// What the node is doing.
    pub detail: Option<String>,
    /// How it ended, with `Ended`.
    pub end: Option<RankEnd>,
    /// How caps are enforced.
    pub enforcement: Option<String>,
    /// When the workload last said that all its work is saved, by the node's clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpointed_us: Option<u64>,
    /// Where it takes requests, while it serves and is ready.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// How long the node has held it, by a clock that nobody sets. Absent: the agent is of an older release, or nobody
    /// measured it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_us: Option<u64>,
}
