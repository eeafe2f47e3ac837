//! The command that fires due timers.

use crate::state::{ApplyResult, CommandHandler, Event, State};

/// Fire due timers, and cancel runs that missed their start deadline.
pub(crate) struct Tick;

impl CommandHandler for Tick {
    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        let mut events = state.expire_start_deadlines();
        events.extend(state.expire_job_timers());
        events.extend(state.stop_overspent_runs());
        events.extend(state.expire_reservation_timers());
        Ok(events)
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
