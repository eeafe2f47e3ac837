//! The trait that every command implements.

use super::data::State;
use super::event::Event;
use crate::audit::Record;
use coordinator_admission::Rejection;

/// Applies a command to the state and describes it for the audit log.
pub(crate) trait CommandHandler {
    /// Returns the feature level that all coordinators must support before the command can be proposed.
    fn feature_level(&self) -> u32 {
        1
    }

    /// Validates and applies the command. A rejected command leaves the state unchanged.
    fn apply(&self, state: &mut State, actor: &str) -> ApplyResult;

    /// Returns the subject of the audit entry, such as `run-17`.
    fn subject(&self, events: &[Event]) -> String;

    /// Returns the details for the audit entry. Called before the command is applied. Must not include secrets: record
    /// only the names of environment variables.
    fn record(&self, _before: &State) -> Record {
        Record::default()
    }
}

/// Events of an applied command, or its rejection.
pub(crate) type ApplyResult = Result<Vec<Event>, Rejection>;
