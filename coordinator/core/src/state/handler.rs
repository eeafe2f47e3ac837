//! The trait that every command implements.

use super::data::State;
use super::event::Event;
use crate::audit::Record;
use coordinator_admission::Rejection;

/// What each command is, beside what it carries.
pub(crate) trait CommandHandler {
    /// What every coordinator has to support before the command may stand in their log.
    fn feature_level(&self) -> u32 {
        1
    }

    /// Checks the command against the state, and changes the state unless the command is refused.
    fn apply(&self, state: &mut State, actor: &str) -> ApplyResult;

    /// What an audit entry is about: `run-17`.
    fn subject(&self, events: &[Event]) -> String;

    /// What an auditor wants to know beside actor, action and subject, read before the command is applied. Never a
    /// secret: of a run's environment only the names.
    fn record(&self, _before: &State) -> Record {
        Record::default()
    }
}

/// The outcome of one command's handler: events, or nothing changed and why.
pub(crate) type ApplyResult = Result<Vec<Event>, Rejection>;
