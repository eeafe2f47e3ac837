//! Commands that report idle and stalled runs, or exempt a run from being stopped for idle GPUs.

use crate::audit::Record;
use crate::state::{ApplyResult, CommandHandler, Event, State};
use platform_spec::{CHECKPOINTS_LEVEL, RunId};
use serde::{Deserialize, Serialize};

/// Record which runs leave their devices idle.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NoteUse {
    /// One utilization observation per attempt. An invalid observation does not affect the others.
    pub uses: Vec<DeviceUse>,
}

impl CommandHandler for NoteUse {
    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        Ok(state.record_device_uses(&self.uses))
    }

    fn subject(&self, events: &[Event]) -> String {
        events
            .iter()
            .filter_map(|event| match event {
                Event::IdlenessChanged { run } | Event::RunStopping { run } => {
                    Some(run.to_string())
                }
                _ => None,
            })
            .collect::<Vec<_>>()
            .join("+")
    }

    fn record(&self, _state: &State) -> Record {
        Record::default().with_list("uses", &self.uses)
    }
}

/// Record that an attempt has stalled or recovered.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NoteStall {
    pub run: RunId,
    /// Attempt number. The command is ignored if the attempt has ended.
    pub attempt: u32,
    /// How long all of the attempt's nodes have shown no activity. `None` if the attempt is active again.
    pub quiet_us: Option<u64>,
}

impl CommandHandler for NoteStall {
    fn feature_level(&self) -> u32 {
        CHECKPOINTS_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        Ok(state.record_stall(self.run, self.attempt, self.quiet_us))
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.run.to_string()
    }

    fn record(&self, _state: &State) -> Record {
        Record::default()
            .with("attempt", &self.attempt)
            .with("quiet_us", &self.quiet_us)
    }
}

/// Record a user's reason for keeping GPUs idle, which temporarily exempts the run from being stopped.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Justify {
    pub run: RunId,
    pub reason: String,
    /// How long the exemption lasts from now, in milliseconds. Defaults to the policy's maximum.
    pub for_ms: Option<u64>,
}

impl CommandHandler for Justify {
    fn apply(&self, state: &mut State, actor: &str) -> ApplyResult {
        state.justify(self.run, actor, &self.reason, self.for_ms)
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.run.to_string()
    }

    fn record(&self, _state: &State) -> Record {
        Record::default()
            .with("reason", &self.reason)
            .with("for_ms", &self.for_ms)
    }
}

/// An observation of an attempt's device utilization.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceUse {
    pub run: RunId,
    /// Attempt number. Observations of older attempts are ignored.
    pub attempt: u32,
    /// Interval in which all devices were idle. `None` if they are busy or their use is unknown.
    pub idle: Option<IdleInterval>,
}

/// A contiguous interval in which every utilization sample showed idle GPUs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdleInterval {
    /// Time of the first sample.
    pub since_us: u64,
    pub until_us: u64,
}
