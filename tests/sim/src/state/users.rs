//! Requests of users, and their responses.

use coordinator_core::commands::Command;
use coordinator_core::state::Event;
use platform_spec::RunId;

/// One wish, with every try of it.
#[derive(Debug)]
pub struct Call {
    pub command: Option<Command>,
    pub must_see: Vec<RunId>,
    pub attempt: u32,
    pub member: usize,
    pub is_complete: bool,
    /// Why no coordinator may accept it, if none may.
    pub inadmissible: Option<&'static str>,
}

/// One try, as it reaches a coordinator.
#[derive(Debug, Clone)]
pub struct Request {
    /// Absent: a linearizable read.
    pub command: Option<Box<Command>>,
    pub key: String,
    pub attempt: u32,
    /// What a read must know of.
    pub must_see: Vec<RunId>,
}

/// What the user hears.
#[derive(Debug)]
pub enum Response {
    Applied(Vec<Event>),
    /// Surely not done, and who may know better.
    NotApplied {
        leader: Option<u64>,
    },
    /// Perhaps done.
    Unknown,
}

impl Call {
    pub fn is_submit(&self) -> bool {
        matches!(self.command, Some(Command::Submit(_)))
    }
}
