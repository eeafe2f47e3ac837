//! What the scheduler proposes, and what time brings about.

use super::{Applied, Record};
use crate::model::{Decision, DeviceId, NodeName, OutboxBody, RunId, TIME_SHARING_LEVEL};
use crate::state::{Event, Outcome, State};
use serde::{Deserialize, Serialize};

/// Grant devices to runs as a plan proposes, as far as it still fits.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Place {
    /// Each is checked on its own.
    pub placements: Vec<Placement>,
}

impl Applied for Place {
    fn apply(&self, state: &mut State, _actor: &str) -> Outcome {
        Ok(state.place_all(&self.placements))
    }

    fn subject(&self, _events: &[Event]) -> String {
        "plan".to_owned()
    }

    fn record(&self, _state: &State) -> Record {
        let placed = self.placements.iter().map(|placement| {
            let nodes = placement.members.iter().map(|member| member.node.as_str());
            let nodes: Vec<&str> = nodes.collect();
            format!(
                "{}/{} on {}",
                placement.run,
                placement.attempt,
                nodes.join("+")
            )
        });
        Record::default().with_list("placed", placed)
    }
}

/// Stop runs so that others can start, as far as the plan still fits.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Preempt {
    /// Each is checked on its own.
    pub preemptions: Vec<Preemption>,
}

impl Applied for Preempt {
    fn feature_level(&self) -> u32 {
        let moves = self.preemptions.iter().any(|one| one.moves_to.is_some());
        if moves { TIME_SHARING_LEVEL } else { 1 }
    }

    fn apply(&self, state: &mut State, _actor: &str) -> Outcome {
        Ok(state.preempt_all(&self.preemptions))
    }

    fn subject(&self, _events: &[Event]) -> String {
        "plan".to_owned()
    }

    fn record(&self, _state: &State) -> Record {
        let stopped = self.preemptions.iter().map(|preemption| {
            let Preemption {
                run,
                attempt,
                claimant,
                ..
            } = preemption;
            format!("{run}/{attempt} for {claimant}")
        });
        Record::default().with_list("stopped", stopped)
    }
}

/// Send decisions of the scheduler to the ledger database.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct KeepDecisions {
    /// In order.
    pub decisions: Vec<Decision>,
}

impl Applied for KeepDecisions {
    fn apply(&self, state: &mut State, _actor: &str) -> Outcome {
        let decisions = self.decisions.iter().cloned().map(Box::new);
        Ok(state.keep(decisions.map(OutboxBody::Decision)))
    }

    fn subject(&self, _events: &[Event]) -> String {
        "decisions".to_owned()
    }
}

/// Time has passed: what was due takes effect, and runs end whose start deadline has passed.
pub(super) struct Tick;

impl Applied for Tick {
    fn apply(&self, state: &mut State, _actor: &str) -> Outcome {
        Ok(state.pass_time())
    }

    fn subject(&self, events: &[Event]) -> String {
        events
            .iter()
            .filter_map(|event| match event {
                Event::RunEnded { run } => Some(run.to_string()),
                _ => None,
            })
            .collect::<Vec<_>>()
            .join("+")
    }
}

/// Devices proposed for the next attempt of a run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Placement {
    /// Run.
    pub run: RunId,
    /// Number that the attempt will have; refused when another attempt came between.
    pub attempt: u32,
    /// One for each member, by rank.
    pub members: Vec<MemberPlacement>,
}

/// Where one member goes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MemberPlacement {
    /// Node.
    pub node: NodeName,
    /// Devices.
    pub devices: Vec<DeviceId>,
}

/// A run to be stopped and queued again, so that another can start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Preemption {
    /// The run that gives way.
    pub run: RunId,
    /// Its attempt; refused when another came between.
    pub attempt: u32,
    /// The run that it gives way to.
    pub claimant: RunId,
    /// Present where it only moves: a node that has room for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moves_to: Option<NodeName>,
}
