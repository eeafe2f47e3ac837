//! Requests of users, and their responses.

use coordinator_core::commands::Command;
use coordinator_core::state::Event;
use platform_spec::RunId;

/// A user's operation, including all its retries.
#[derive(Debug)]
pub struct Call {
    pub command: Option<Command>,
    pub must_see: Vec<RunId>,
    pub attempt: u32,
    pub member: usize,
    pub is_complete: bool,
    /// Reason why the command must be rejected, if any.
    pub inadmissible: Option<&'static str>,
}

/// One try of a user's operation (a `Call`), as sent to a coordinator.
#[derive(Debug, Clone)]
pub struct Request {
    /// The command to propose, or `None` for a linearizable read.
    pub command: Option<Box<Command>>,
    pub key: String,
    pub attempt: u32,
    /// Runs that a read must see, because their submission was confirmed before the read began.
    pub must_see: Vec<RunId>,
}

/// A coordinator's response to a user request.
#[derive(Debug)]
pub enum Response {
    Applied(Vec<Event>),
    /// The command was definitely not applied. Includes the leader, if known.
    NotApplied {
        leader: Option<u64>,
    },
    /// The command may or may not have been applied.
    Unknown,
}

impl Call {
    pub fn is_submit(&self) -> bool {
        matches!(self.command, Some(Command::Submit(_)))
    }
}
