//! The events that the supervisor's loop handles.

use super::activity;
use crate::relay::RelayEvent;
use crate::serving::Answers;
use crate::session::SessionEvent;
use agent_core::{HeldMemory, Key, Observation};
use agent_docker::DockerRuntime;
use agent_runtime::attempt::LaunchFailure;
use agent_telemetry::Sample;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Everything that the supervisor reacts to.
#[derive(Debug)]
pub(crate) enum Event {
    /// From the stream to the coordinator.
    Session(SessionEvent),
    /// The preparation of a member has ended.
    Prepared {
        key: Key,
        outcome: Result<(), LaunchFailure>,
    },
    /// Of what journals say, and how much of them is stored.
    Relay(RelayEvent),
    /// A workload that serves is ready, or no longer.
    Answers(Answers),
    /// The signs of progress of the running workloads.
    ActivityPolled(BTreeMap<Key, activity::Fingerprint>),
    /// A reading of the node and its devices.
    Sampled(Box<Sample>),
    /// Why containers cannot safely have devices here, if so.
    ToolkitJudged(Option<String>),
    /// How much GPU memory members with a cap use.
    MemoryHeld(Vec<HeldMemory>),
    /// The driver now enforces a member's GPU memory caps.
    MemoryLimited(Key),
    /// A member was killed, but this process of it hangs in the kernel.
    Hangs { key: Key, process: u32 },
    /// A container engine answers that was away when the agent started.
    EngineFound(Arc<DockerRuntime>),
    /// No container engine has answered for too long.
    EngineAway,
    /// Result of the test launch that follows a failed launch.
    Tried(Result<(), LaunchFailure>),
    /// A container engine that came late has told what became of the agent's containers.
    EngineReady(Arc<DockerRuntime>, Vec<(Key, Observation)>),
}

impl From<SessionEvent> for Event {
    fn from(event: SessionEvent) -> Self {
        Self::Session(event)
    }
}

impl From<RelayEvent> for Event {
    fn from(event: RelayEvent) -> Self {
        Self::Relay(event)
    }
}

impl From<Answers> for Event {
    fn from(answers: Answers) -> Self {
        Self::Answers(answers)
    }
}
