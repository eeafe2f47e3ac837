//! What a runtime reports to the supervisor.

use agent_core::{Exit, Key, Observation};

/// What a runtime tells the supervisor, in the order it happened for each key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RuntimeEvent {
    /// About which member.
    pub key: Key,
    /// `Progress`, `Running`, `LaunchFailed` or `Ended`.
    pub observation: Observation,
}

/// Where runtimes send their events. Unbounded, because a runtime must never wait for the supervisor
/// while the supervisor waits for it; at most a handful of events exist for each live member.
pub type RuntimeEvents = tokio::sync::mpsc::UnboundedSender<RuntimeEvent>;

/// Tells what preparation is doing, in a few words for the user ("installing requirements").
#[derive(Clone, Debug)]
pub struct Progress {
    key: Key,
    events: RuntimeEvents,
}

impl Progress {
    /// For one member.
    pub fn new(key: Key, events: RuntimeEvents) -> Self {
        Self { key, events }
    }

    /// Says what is being done now.
    pub fn report(&self, detail: impl Into<String>) {
        // The supervisor is gone only when the agent ends; nobody is left to tell.
        let _ = self.events.send(RuntimeEvent {
            key: self.key,
            observation: Observation::Progress {
                detail: detail.into(),
            },
        });
    }
}

/// How an attempt that vanished without a trace is told.
pub fn lost(message: impl Into<String>) -> Exit {
    Exit::Lost {
        message: message.into(),
    }
}
