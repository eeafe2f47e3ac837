//! The command that fires due timers.

use crate::state::{Applied, Event, Outcome, State};

/// Time has passed: what was due takes effect, and runs end whose start deadline has passed.
pub(crate) struct Tick;

impl Applied for Tick {
    fn apply(&self, state: &mut State, _actor: &str) -> Outcome {
        Ok(state.pass_time())
    }

    fn subject(&self, events: &[Event]) -> String {
        events
            .iter()
            .filter_map(|event| match event {
                Event::RunEnded { run } => Some(run.to_string()),
                _ => None,
            })
            .collect::<Vec<_>>()
            .join("+")
    }
}
