//! Commands that submit and cancel arrays.

use crate::audit::{Record, spec_record};
use crate::state::{ApplyResult, CommandHandler, Event, State};
use platform_spec::{ArrayId, ArrayRequest, Role, TenantName, UserName, WorkloadSpec};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SubmitArray {
    /// Spec shared by all of the array's runs, as submitted. `apply` fills in the defaults.
    pub spec: Box<WorkloadSpec>,
    /// The indexes and parameters of the array's runs, and how many may be queued or active at once.
    pub request: Box<ArrayRequest>,
    /// Tenant of the submitter.
    pub tenant: TenantName,
    pub user: UserName,
    /// Role of the submitter's token. `None` in entries that predate priority classes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<Role>,
}

impl CommandHandler for SubmitArray {
    fn feature_level(&self) -> u32 {
        self.spec.feature_level()
    }

    fn apply(&self, state: &mut State, actor: &str) -> ApplyResult {
        state.submit_array(
            &self.spec,
            &self.request,
            &self.tenant,
            &self.user,
            self.role,
            actor,
        )
    }

    fn subject(&self, events: &[Event]) -> String {
        events
            .iter()
            .find_map(|event| match event {
                Event::ArraySubmitted { array, .. } => Some(array.to_string()),
                _ => None,
            })
            .unwrap_or_default()
    }

    fn record(&self, _state: &State) -> Record {
        let indexes = self.request.indexes.iter().map(ToString::to_string);
        spec_record(&self.spec, &self.tenant, &self.user, self.role)
            .with("indexes", &indexes.collect::<Vec<_>>().join(","))
            .with("most_alive", &self.request.most_alive)
            .with("parameters", &self.request.parameters.len())
    }
}

/// Stop every run of an array that has not ended.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CancelArray {
    pub array: ArrayId,
    pub reason: Option<String>,
}

impl CommandHandler for CancelArray {
    fn apply(&self, state: &mut State, actor: &str) -> ApplyResult {
        state.cancel_array(self.array, actor, self.reason.as_ref())
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.array.to_string()
    }

    fn record(&self, _state: &State) -> Record {
        Record::default().with("reason", &self.reason)
    }
}
