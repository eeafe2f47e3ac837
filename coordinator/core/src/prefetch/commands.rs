//! Commands that record the nodes' data caches and the scheduler's prefetch decisions.

use super::types::{DataCache, PrefetchStep};
use crate::audit::Record;
use crate::nodes::unknown_node;
use crate::state::{ApplyResult, CommandHandler, Event, State};
use platform_spec::{DATASETS_LEVEL, NodeName, RunId};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Record the data sets cached on a node. Not audited, because it is not a user action.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NoteDataCache {
    pub node: NodeName,
    pub cache: DataCache,
}

impl CommandHandler for NoteDataCache {
    fn feature_level(&self) -> u32 {
        DATASETS_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        let Some(node) = state.nodes.get_mut(&self.node) else {
            return Err(unknown_node(self.node.as_str(), state.nodes.keys()));
        };
        node.data = Arc::new(self.cache.clone());
        Ok(Vec::new())
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.node.to_string()
    }
}

/// Advance runs that wait for their data sets, skipping those that no longer wait.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct AdvancePrefetches {
    pub steps: Vec<(RunId, PrefetchStep)>,
}

impl CommandHandler for AdvancePrefetches {
    fn feature_level(&self) -> u32 {
        DATASETS_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        let steps = self.steps.iter();
        Ok(steps
            .flat_map(|(run, step)| state.advance_prefetch(*run, step))
            .collect())
    }

    fn subject(&self, _events: &[Event]) -> String {
        "plan".to_owned()
    }

    fn record(&self, _state: &State) -> Record {
        let failed = self
            .steps
            .iter()
            .filter(|(_, step)| matches!(step, PrefetchStep::Fail(_)));
        Record::default().with_list("failed", failed.map(|(run, _)| run.to_string()))
    }
}
