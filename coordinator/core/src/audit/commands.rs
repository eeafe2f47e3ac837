//! Audit entries for changes to the tracking database, whose content is not part of the replicated state.

use super::record::Record;
use crate::state::{ApplyResult, CommandHandler, Event, State};
use platform_spec::INTEGRITY_LEVEL;
use serde::{Deserialize, Serialize};

/// Adds an entry to the audit log, and changes nothing else.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct AuditChange {
    /// Audit action, such as `model.delete`.
    pub action: String,
    pub subject: String,
    pub details: Vec<(String, String)>,
}

impl CommandHandler for AuditChange {
    fn feature_level(&self) -> u32 {
        INTEGRITY_LEVEL
    }

    fn apply(&self, _state: &mut State, _actor: &str) -> ApplyResult {
        Ok(vec![Event::ChangeAudited])
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.subject.clone()
    }

    fn record(&self, _before: &State) -> Record {
        let details = self.details.iter();
        details.fold(Record::default(), |record, (name, value)| {
            record.with(name, value)
        })
    }
}
