//! Who follows what happens by log index, and goes on at another coordinator where the last one left off
//! (I12: a watch neither drops, repeats nor reorders).

use crate::Defect;
use crate::network::Party;
use crate::state::watchers::Told;
use crate::world::{Happening, World};

impl World {
    /// The watcher turns to a coordinator, the same or another.
    pub fn watch(&mut self) {
        let again_us = self.random.u64(500_000..6_000_000);
        self.after(again_us, Happening::Watch);
        let member = self.random.usize(0..self.members.len());
        let watcher = &mut self.watcher;
        watcher.session += 1;
        let (session, seen) = (watcher.session, watcher.seen);
        if let Some(way_us) = self.way_us(Party::Users, Party::Member(member)) {
            let happening = Happening::Watched {
                member,
                session,
                seen,
            };
            self.after(way_us, happening);
        }
    }

    /// A coordinator is asked for everything after a log index.
    pub fn member_is_watched(&mut self, m: usize, session: u64, seen: u64) {
        let planted = self.planted;
        let Some(running) = &mut self.members[m].running else {
            return;
        };
        let seen = if planted == Some(Defect::WatchBeginsNow) {
            running.replica.applied_index()
        } else {
            seen
        };
        running.watched.watcher = Some((session, seen));
        self.tell_watcher(m);
    }

    /// Sends on what has happened since.
    pub fn tell_watcher(&mut self, m: usize) {
        let Some(running) = &mut self.members[m].running else {
            return;
        };
        let applied_index = running.replica.applied_index();
        let Some((session, news)) = running.watched.news(applied_index, self.planted) else {
            return;
        };
        for told in news {
            let Some(way_us) = self.way_us(Party::Member(m), Party::Users) else {
                // The stream has broken, and this coordinator is not listened to any more.
                if let Some(running) = &mut self.members[m].running {
                    running.watched.watcher = None;
                }
                return;
            };
            // In order, as on one connection.
            self.watcher.heard_us = (self.now_us + way_us).max(self.watcher.heard_us + 1);
            let delay_us = self.watcher.heard_us - self.now_us;
            self.after(delay_us, Happening::Told { session, told });
        }
    }

    /// The watcher hears of something.
    pub fn watcher_is_told(&mut self, session: u64, told: Told) {
        let watcher = &mut self.watcher;
        if session != watcher.session {
            return;
        }
        let (index, events) = match told {
            Told::ReadAnew(index) => {
                watcher.seen = watcher.seen.max(index);
                return;
            }
            Told::Happened(index, events) => (index, events),
        };
        let mut later = self.judge.history.range(watcher.seen + 1..);
        let next = later.find(|(_, events)| !events.is_empty());
        if next != Some((&index, &events)) {
            let due = next.map(|(index, _)| *index);
            let seen = format!(
                "a watcher who knows all up to {} is told of {index}, and not of {due:?}",
                watcher.seen
            );
            self.judge.blame(self.now_us, "I12", seen);
        }
        self.watcher.seen = index;
    }
}
