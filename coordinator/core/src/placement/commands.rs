//! Commands that carry a scheduler's plan.

use super::types::{Placement, Preemption};
use crate::audit::Record;
use crate::state::{ApplyResult, CommandHandler, Event, State};
use platform_spec::TIME_SHARING_LEVEL;
use serde::{Deserialize, Serialize};

/// Start the runs that the scheduler has placed, skipping placements that are no longer valid.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Place {
    /// Placements, each validated independently.
    pub placements: Vec<Placement>,
}

impl CommandHandler for Place {
    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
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

/// Preempt the runs that the scheduler has chosen, skipping preemptions that are no longer valid.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Preempt {
    /// Preemptions, each validated independently.
    pub preemptions: Vec<Preemption>,
}

impl CommandHandler for Preempt {
    fn feature_level(&self) -> u32 {
        let moves = self.preemptions.iter().any(|one| one.moves_to.is_some());
        if moves { TIME_SHARING_LEVEL } else { 1 }
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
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
