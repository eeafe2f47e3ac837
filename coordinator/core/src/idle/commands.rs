//! Commands that report idle and stalled runs, or justify idle GPUs.

use crate::audit::Record;
use crate::state::{ApplyResult, CommandHandler, Event, State};
use platform_spec::{CHECKPOINTS_LEVEL, RunId};
use serde::{Deserialize, Serialize};

/// Record which runs leave their devices idle.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NoteUse {
    /// Each is checked on its own.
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
    /// Run.
    pub run: RunId,
    /// Its attempt. The command is ignored once that has ended.
    pub attempt: u32,
    /// How long all its nodes have seen no activity. Absent: it has recovered.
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

/// Say why the devices of a run idle, so that it is not stopped for it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Justify {
    /// Run.
    pub run: RunId,
    /// Why.
    pub reason: String,
    /// For how long from now, in milliseconds; absent: as long as the policy lets one.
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

/// Whether an attempt uses its devices, as read from them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceUse {
    /// Run.
    pub run: RunId,
    /// Its attempt; ignored when another came between.
    pub attempt: u32,
    /// That all its devices idle; absent: they are used, or it is not known.
    pub idle: Option<IdleInterval>,
}

/// A stretch without a gap in which every reading said idle.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdleInterval {
    /// From the first of them.
    pub since_us: u64,
    /// To the last.
    pub until_us: u64,
}
