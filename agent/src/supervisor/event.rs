//! The events that the supervisor's loop handles.

use super::activity;
use crate::relay::RelayEvent;
use crate::serving::EndpointUpdate;
use crate::session::SessionEvent;
use agent_core::{DeviceMemoryUsage, Key, Observation};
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
    EndpointChanged(EndpointUpdate),
    /// The signs of progress of the running workloads.
    ActivityPolled(BTreeMap<Key, activity::Fingerprint>),
    /// A reading of the node and its devices.
    Sampled(Box<Sample>),
    /// Why containers cannot safely have devices here, if so.
    ToolkitChecked(Option<String>),
    /// How much GPU memory members with a cap use.
    MemoryPolled(Vec<DeviceMemoryUsage>),
    /// The driver now enforces a member's GPU memory caps.
    MemoryLimited(Key),
    /// A member was killed, but this process of it hangs in the kernel.
    ProcessHung { key: Key, process: u32 },
    /// A container engine answers that was away when the agent started.
    DockerConnected(Arc<DockerRuntime>),
    /// No container engine has answered for too long.
    DockerTimedOut,
    /// Result of the test launch that follows a failed launch.
    LaunchProbed(Result<(), LaunchFailure>),
    /// A container engine that came late has told what became of the agent's containers.
    DockerReady(Arc<DockerRuntime>, Vec<(Key, Observation)>),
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

impl From<EndpointUpdate> for Event {
    fn from(update: EndpointUpdate) -> Self {
        Self::EndpointChanged(update)
    }
}
