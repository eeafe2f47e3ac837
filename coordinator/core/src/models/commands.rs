//! The command that allocates the next version number of a registered model.

use crate::audit::{Record, release_subject};
use crate::state::{ApplyResult, CommandHandler, Event, State};
use platform_spec::{ModelName, RESULTS_LEVEL, TenantName};
use serde::{Deserialize, Serialize};

/// Allocate the next version number of a model.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NumberModel {
    pub model: ModelName,
    pub tenant: TenantName,
    /// The run that registers the model: an ID such as `run-17`, or an SDK-generated ID for a run outside the platform.
    pub run: String,
    /// Latest version in the tracking database, or 0 if there is none.
    pub last_known: u64,
}

impl CommandHandler for NumberModel {
    fn feature_level(&self) -> u32 {
        RESULTS_LEVEL
    }

    fn apply(&self, state: &mut State, actor: &str) -> ApplyResult {
        let events = state.allocate_model_version(&self.model, &self.tenant, self.last_known)?;
        state.report_registration_over_cap(&self.model, &self.run, actor);
        Ok(events)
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
