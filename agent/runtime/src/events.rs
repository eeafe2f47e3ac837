//! Events that runtimes report to the supervisor.

use agent_core::{Exit, Key, Observation};

/// A state change of a rank. The events of one rank arrive in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RuntimeEvent {
    pub key: Key,
    /// `Progress`, `Running`, `LaunchFailed` or `Ended`.
    pub observation: Observation,
}

/// Event channel to the supervisor. Unbounded to avoid a deadlock while the supervisor waits for a runtime; each live
/// rank produces only a few events.
pub type RuntimeEvents = tokio::sync::mpsc::UnboundedSender<RuntimeEvent>;

/// Reports preparation progress to the user, e.g. "installing requirements".
#[derive(Clone, Debug)]
pub struct Progress {
    key: Key,
    events: RuntimeEvents,
}

impl Progress {
    pub fn new(key: Key, events: RuntimeEvents) -> Self {
        Self { key, events }
    }

    pub fn report(&self, detail: impl Into<String>) {
        // Ignore send errors, which occur only while the agent shuts down.
        let _ = self.events.send(RuntimeEvent {
            key: self.key,
            observation: Observation::Progress {
                detail: detail.into(),
            },
        });
    }
}

/// Returns the exit of an attempt that disappeared without an exit status.
pub fn lost(message: impl Into<String>) -> Exit {
    Exit::Lost {
        message: message.into(),
    }
}
