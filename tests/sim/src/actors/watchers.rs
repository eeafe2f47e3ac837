//! A client that watches events by log index and resumes at any coordinator. Checks I12: a watch never drops, repeats
//! or reorders events.

use crate::Defect;
use crate::network::Endpoint;
use crate::state::watchers::WatchUpdate;
use crate::world::{SimEvent, World};

impl World {
    /// Reconnects the watcher to a random coordinator.
    pub fn watch(&mut self) {
        let reconnect_us = self.random.u64(500_000..6_000_000);
        self.schedule(reconnect_us, SimEvent::Watch);
        let member = self.random.usize(0..self.members.len());
        let watcher = &mut self.watcher;
        watcher.session += 1;
        let (session, seen) = (watcher.session, watcher.seen);
        if let Some(latency_us) = self.link_delay_us(Endpoint::Users, Endpoint::Member(member)) {
            let event = SimEvent::WatchRequest {
                member,
                session,
                seen,
            };
            self.schedule(latency_us, event);
        }
    }

    /// Starts streaming the events after log index `seen`.
    pub fn handle_watch_request(&mut self, m: usize, session: u64, seen: u64) {
        let planted = self.planted;
        let Some(running) = &mut self.members[m].running else {
            return;
        };
        let seen = if planted == Some(Defect::WatchBeginsNow) {
            running.replica.applied_index()
        } else {
            seen
        };
        running.watch_buffer.watcher = Some((session, seen));
        self.notify_watcher(m);
    }

    /// Sends unsent updates to the client that watches coordinator `m`'s event stream.
    pub fn notify_watcher(&mut self, m: usize) {
        let Some(running) = &mut self.members[m].running else {
            return;
        };
        let applied_index = running.replica.applied_index();
        let Some((session, updates)) = running
            .watch_buffer
            .take_updates(applied_index, self.planted)
        else {
            return;
        };
        for update in updates {
            let Some(latency_us) = self.link_delay_us(Endpoint::Member(m), Endpoint::Users) else {
                // The stream is broken, so drop the subscription.
                if let Some(running) = &mut self.members[m].running {
                    running.watch_buffer.watcher = None;
                }
                return;
            };
            // Preserve message order, as a TCP connection would.
            self.watcher.last_delivery_us =
                (self.now_us + latency_us).max(self.watcher.last_delivery_us + 1);
            let delay_us = self.watcher.last_delivery_us - self.now_us;
            self.schedule(delay_us, SimEvent::WatchUpdate { session, update });
        }
    }

    /// Checks that an update is the next one expected (I12), and advances the watcher.
    pub fn handle_watch_update(&mut self, session: u64, update: WatchUpdate) {
        let watcher = &mut self.watcher;
        if session != watcher.session {
            return;
        }
        let (index, events) = match update {
            WatchUpdate::Resync(index) => {
                watcher.seen = watcher.seen.max(index);
                return;
            }
            WatchUpdate::Events(index, events) => (index, events),
        };
        let mut later = self.oracle.history.range(watcher.seen + 1..);
        let next = later.find(|(_, events)| !events.is_empty());
        if next != Some((&index, &events)) {
            let expected = next.map(|(index, _)| *index);
            let violation = format!(
                "watcher at index {} received index {index}, expected {expected:?}",
                watcher.seen
            );
            self.oracle.record_violation(self.now_us, "I12", violation);
        }
        self.watcher.seen = index;
    }
}
