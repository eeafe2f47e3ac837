//! Client and server state of a watch: a subscription to the coordinator's event stream.

use crate::Defect;
use coordinator_core::state::Event;
use coordinator_replica::AppliedEntry;
use std::collections::VecDeque;

/// Commands buffered for reconnecting watchers. Below the snapshot interval, so some watchers must reload the state.
const WATCH_BUFFER_SIZE: usize = 48;

/// State of the client that subscribes to a coordinator's event stream.
#[derive(Debug, Default)]
pub struct Watcher {
    /// Connection counter, used to ignore updates from earlier connections.
    pub session: u64,
    /// Highest log index received.
    pub seen: u64,
    pub last_delivery_us: u64,
}

/// A coordinator's buffer of recent events for watchers.
#[derive(Debug, Default)]
pub struct WatchBuffer {
    /// The subscriber's session and the last log index sent to it.
    pub watcher: Option<(u64, u64)>,
    recent: VecDeque<(u64, Vec<Event>)>,
    /// Log index after which all events are in `recent`.
    known_after: u64,
}

/// A message from a coordinator to a watcher.
#[derive(Debug)]
pub enum WatchUpdate {
    /// The log index and events of one command.
    Events(u64, Vec<Event>),
    /// The watcher is too far behind and must reload the state at this log index.
    Resync(u64),
}

impl WatchBuffer {
    /// Creates an empty buffer that starts after log index `index`.
    pub fn since(index: u64) -> Self {
        Self {
            known_after: index,
            ..Self::default()
        }
    }

    pub fn add(&mut self, applied: &[AppliedEntry], applied_index: u64, is_restored: bool) {
        if is_restored {
            self.recent.clear();
            self.known_after = applied
                .first()
                .map_or(applied_index, |applied| applied.index - 1);
        }
        // Skip entries without events, such as membership changes and idle ticks.
        let events = applied.iter().filter(|applied| !applied.events.is_empty());
        self.recent
            .extend(events.map(|applied| (applied.index, applied.events.clone())));
        while self.recent.len() > WATCH_BUFFER_SIZE
            && let Some((index, _)) = self.recent.pop_front()
        {
            self.known_after = index;
        }
    }

    /// Returns the subscriber's session and unsent updates, and marks them as sent.
    pub fn take_updates(
        &mut self,
        applied_index: u64,
        planted: Option<Defect>,
    ) -> Option<(u64, Vec<WatchUpdate>)> {
        let (session, sent_index) = self.watcher.as_mut()?;
        let before = *sent_index;
        // Never move `sent_index` back: the watcher may have received later entries from another coordinator.
        if applied_index > before || planted == Some(Defect::WatchRepeats) {
            *sent_index = applied_index;
        }
        if before < self.known_after {
            return Some((*session, vec![WatchUpdate::Resync(applied_index)]));
        }
        let updates = self.recent.iter().filter(|(index, _)| *index > before);
        let updates = updates.map(|(index, events)| WatchUpdate::Events(*index, events.clone()));
        Some((*session, updates.collect()))
    }
}
