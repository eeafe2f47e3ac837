//! Which commands enter the log together.
//!
//! A round costs every coordinator a write and a few messages, however many commands are in it. So while
//! one is on its way to the majority the next gathers, and what nobody waits for goes with whatever comes.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Commands that may begin another round while one is under way.
const ENOUGH: usize = 256;
/// A command waits no longer than this for the round before its own: a follower may have stopped.
const LONGEST_WAIT: Duration = Duration::from_millis(5);
/// For so long a patient command waits for company.
const PATIENCE: Duration = Duration::from_millis(50);

/// Commands for the next round.
#[derive(Debug)]
struct Gathering<T> {
    commands: Vec<T>,
    /// When the first of them wants to begin.
    due_at: Option<Instant>,
}

impl<T> Default for Gathering<T> {
    fn default() -> Self {
        Self {
            commands: Vec::new(),
            due_at: None,
        }
    }
}

impl<T> Gathering<T> {
    /// One more, that came now. Answers whether they may begin sooner by it.
    fn add(&mut self, command: T, is_patient: bool, now: Instant) -> bool {
        let wanted_at = if is_patient { now + PATIENCE } else { now };
        let is_sooner = self.due_at.is_none_or(|due_at| wanted_at < due_at);
        if is_sooner {
            self.due_at = Some(wanted_at);
        }
        self.commands.push(command);
        is_sooner || self.commands.len() == ENOUGH
    }

    /// When they are to begin, if nothing else happens before.
    fn begins_at(&self, is_under_way: bool) -> Option<Instant> {
        let waits = is_under_way && self.commands.len() < ENOUGH;
        let due_at = self.due_at?;
        Some(if waits { due_at + LONGEST_WAIT } else { due_at })
    }

    /// All of them, if they are to begin now; `is_under_way` says whether a round before is not agreed on.
    fn take(&mut self, is_under_way: bool, now: Instant) -> Vec<T> {
        if self.begins_at(is_under_way).is_none_or(|at| at > now) {
            return Vec::new();
        }
        self.due_at = None;
        std::mem::take(&mut self.commands)
    }
}

/// Where whoever has a command leaves it for the driver, which wakes for the first of a round and not for each.
pub(crate) struct Gatherings<T>(Mutex<Option<Gathering<T>>>);

impl<T> Default for Gatherings<T> {
    fn default() -> Self {
        Self(Mutex::new(Some(Gathering::default())))
    }
}

impl<T> Gatherings<T> {
    fn lock(&self) -> MutexGuard<'_, Option<Gathering<T>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Leaves a command. Answers whether the driver has to be woken for it; `None` when there is none any more.
    pub(crate) fn add(&self, command: T, is_patient: bool) -> Option<bool> {
        let mut next = self.lock();
        Some(next.as_mut()?.add(command, is_patient, Instant::now()))
    }

    /// When the next round is to begin, if nothing else happens before.
    pub(crate) fn begins_at(&self, is_under_way: bool) -> Option<Instant> {
        self.lock().as_ref()?.begins_at(is_under_way)
    }

    /// The commands of the next round, if it is to begin now.
    pub(crate) fn take(&self, is_under_way: bool) -> Vec<T> {
        let mut next = self.lock();
        next.as_mut()
            .map_or_else(Vec::new, |next| next.take(is_under_way, Instant::now()))
    }

    /// Takes no more commands, and drops those that are here.
    pub(crate) fn close(&self) {
        // Dropped when the lock is released: who waits for a command may ask again at once.
        let left = self.lock().take();
        drop(left);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_waits_for_the_round_before_it_and_a_patient_one_for_company() {
        let now = Instant::now();
        let mut gathering = Gathering::default();
        assert_eq!(gathering.begins_at(false), None);

        assert!(gathering.add("submit", false, now));
        assert!(gathering.take(true, now).is_empty(), "a round is under way");
        assert!(
            !gathering.add("cancel", false, now),
            "nothing is due sooner"
        );
        assert_eq!(gathering.take(false, now), ["submit", "cancel"]);

        gathering.add("submit", false, now);
        assert_eq!(gathering.begins_at(true), Some(now + LONGEST_WAIT));
        assert_eq!(gathering.take(true, now + LONGEST_WAIT), ["submit"]);

        assert!(gathering.add("books", true, now));
        assert!(gathering.take(false, now).is_empty(), "nothing else came");
        assert_eq!(gathering.begins_at(false), Some(now + PATIENCE));
        assert!(gathering.add("submit", false, now), "it waits for nobody");
        assert_eq!(gathering.take(false, now), ["books", "submit"]);

        let sooner = (1..=ENOUGH).filter(|_| gathering.add("submit", false, now));
        assert_eq!(sooner.count(), 2, "the first, and the one that is enough");
        assert_eq!(gathering.take(true, now).len(), ENOUGH);
    }

    #[test]
    fn what_is_left_behind_when_the_driver_ends_is_dropped_and_no_more_is_taken() {
        let gatherings = Gatherings::default();
        let command = std::sync::Arc::new(());
        assert_eq!(gatherings.add(command.clone(), false), Some(true));
        gatherings.close();
        assert_eq!(std::sync::Arc::strong_count(&command), 1);
        assert_eq!(gatherings.add(command, false), None);
    }
}
