//! The client side and the server side of a watch.

use crate::Defect;
use coordinator_core::state::Event;
use coordinator_replica::AppliedEntry;
use std::collections::VecDeque;

/// Commands whose events a coordinator keeps for whoever comes back. Fewer than lie between two
/// snapshots, so that some watchers must read anew.
const WATCH_BUFFER_SIZE: usize = 48;

/// Somebody who watches.
#[derive(Debug, Default)]
pub struct Watcher {
    /// Counts the coordinators asked: what an earlier one still says is not heard.
    pub session: u64,
    /// Everything up to this log index is known.
    pub seen: u64,
    pub last_delivery_us: u64,
}

/// What a coordinator keeps for watchers.
#[derive(Debug, Default)]
pub struct WatchBuffer {
    /// Session, and up to where it was told.
    pub watcher: Option<(u64, u64)>,
    recent: VecDeque<(u64, Vec<Event>)>,
    /// What came after this log index is in `recent`.
    known_after: u64,
}

/// From a coordinator to whoever watches.
#[derive(Debug)]
pub enum WatchUpdate {
    /// What came of one command.
    Events(u64, Vec<Event>),
    /// Too much has happened since: look at everything as it is at this log index.
    Resync(u64),
}

impl WatchBuffer {
    /// Begins with a state as of this log index.
    pub fn since(index: u64) -> Self {
        Self {
            known_after: index,
            ..Self::default()
        }
    }

    /// Takes in what was applied.
    pub fn add(&mut self, applied: &[AppliedEntry], applied_index: u64, is_restored: bool) {
        if is_restored {
            self.recent.clear();
            self.known_after = applied
                .first()
                .map_or(applied_index, |applied| applied.index - 1);
        }
        // A change of the group, and the passing of time, are nothing to tell.
        let events = applied.iter().filter(|applied| !applied.events.is_empty());
        self.recent
            .extend(events.map(|applied| (applied.index, applied.events.clone())));
        while self.recent.len() > WATCH_BUFFER_SIZE
            && let Some((index, _)) = self.recent.pop_front()
        {
            self.known_after = index;
        }
    }

    /// What the watcher has not been told yet.
    pub fn take_updates(
        &mut self,
        applied_index: u64,
        planted: Option<Defect>,
    ) -> Option<(u64, Vec<WatchUpdate>)> {
        let (session, sent_index) = self.watcher.as_mut()?;
        let before = *sent_index;
        // A coordinator that lags knows less than whoever comes from another.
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
