//! The command that allocates a version number.

use crate::audit::{Record, release_subject};
use crate::state::{ApplyResult, CommandHandler, Event, State};
use platform_spec::{ModelName, RESULTS_LEVEL, TenantName};
use serde::{Deserialize, Serialize};

/// Give a new version of a model, which a run registers, its number.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NumberModel {
    /// Model.
    pub model: ModelName,
    /// Whose run it is.
    pub tenant: TenantName,
    /// `run-17`, or the id that an SDK outside made.
    pub run: String,
    /// The last version that the tracking database has; 0: none.
    pub last_known: u64,
}

impl CommandHandler for NumberModel {
    fn feature_level(&self) -> u32 {
        RESULTS_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.allocate_model_version(&self.model, &self.tenant, self.last_known)
    }

    fn subject(&self, events: &[Event]) -> String {
        events
            .iter()
            .find_map(|event| match event {
                Event::ModelNumbered { version, .. } => {
                    Some(release_subject(&self.model, *version))
                }
                _ => None,
            })
            .unwrap_or_default()
    }

    fn record(&self, _state: &State) -> Record {
        Record::default()
            .with("tenant", &self.tenant)
            .with("run", &self.run)
    }
}
