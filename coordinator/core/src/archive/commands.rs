//! The command that removes archived runs.

use crate::state::{ApplyResult, CommandHandler, Event, State};
use platform_spec::{OPERATIONS_LEVEL, RunId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Remove ended runs that the database has stored. Skips those that are still needed, and incomplete arrays.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct ArchiveRuns {
    pub runs: BTreeSet<RunId>,
    /// Those that were already erased when they were copied. A run that was erased since must be copied again.
    pub erased: BTreeSet<RunId>,
}

impl CommandHandler for ArchiveRuns {
    fn feature_level(&self) -> u32 {
        OPERATIONS_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        let groups = state.archivable(|run| {
            self.runs.contains(&run.id) && run.is_erased() == self.erased.contains(&run.id)
        });
        let ids: Vec<RunId> = groups.iter().flatten().map(|run| run.id).collect();
        state.remove_archived(&ids);
        // No event, and so no audit entry: only the place where the runs are stored has changed.
        Ok(Vec::new())
    }

    fn subject(&self, _events: &[Event]) -> String {
        "archive".to_owned()
    }
}
