//! Batches commands for the Raft log (group commit).
//!
//! A batch costs each coordinator one write and a few messages, regardless of its size. The next batch therefore
//! accumulates while one is being replicated, and deferrable commands wait to join other commands.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Number of commands at which a batch is proposed even though the previous batch is still uncommitted.
const FULL_BATCH_SIZE: usize = 256;
/// Maximum time to wait for the previous batch to commit, since a stalled follower could delay it.
const MAX_BATCH_WAIT: Duration = Duration::from_millis(5);
/// Maximum time that a background command waits for other commands to share a batch with.
const MAX_DEFERRAL: Duration = Duration::from_millis(50);

#[derive(Debug)]
struct PendingBatch<T> {
    commands: Vec<T>,
    /// Earliest time at which any command in the batch should be proposed.
    due_at: Option<Instant>,
}

impl<T> Default for PendingBatch<T> {
    fn default() -> Self {
        Self {
            commands: Vec::new(),
            due_at: None,
        }
    }
}

impl<T> PendingBatch<T> {
    /// Adds a command. Returns whether the batch may now be due earlier.
    fn add(&mut self, command: T, is_deferrable: bool, now: Instant) -> bool {
        let wanted_at = if is_deferrable {
            now + MAX_DEFERRAL
        } else {
            now
        };
        let is_sooner = self.due_at.is_none_or(|due_at| wanted_at < due_at);
        if is_sooner {
            self.due_at = Some(wanted_at);
        }
        self.commands.push(command);
        is_sooner || self.commands.len() == FULL_BATCH_SIZE
    }

    /// Returns when the batch should be proposed to Raft, or `None` if it is empty.
    fn flush_at(&self, is_in_flight: bool) -> Option<Instant> {
        let waits = is_in_flight && self.commands.len() < FULL_BATCH_SIZE;
        let due_at = self.due_at?;
        Some(if waits {
            due_at + MAX_BATCH_WAIT
        } else {
            due_at
        })
    }

    /// Takes all commands if the batch is due. `is_in_flight` is true while an earlier batch is uncommitted.
    fn take(&mut self, is_in_flight: bool, now: Instant) -> Vec<T> {
        if self.flush_at(is_in_flight).is_none_or(|at| at > now) {
            return Vec::new();
        }
        self.due_at = None;
        std::mem::take(&mut self.commands)
    }
}

/// Queue from proposers to the driver. It wakes the driver once per batch instead of once per command.
pub(crate) struct BatchQueue<T>(Mutex<Option<PendingBatch<T>>>);

impl<T> Default for BatchQueue<T> {
    fn default() -> Self {
        Self(Mutex::new(Some(PendingBatch::default())))
    }
}

impl<T> BatchQueue<T> {
    fn lock(&self) -> MutexGuard<'_, Option<PendingBatch<T>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues a command. Returns whether to wake the driver, or `None` if the queue is closed.
    pub(crate) fn add(&self, command: T, is_deferrable: bool) -> Option<bool> {
        let mut next = self.lock();
        Some(next.as_mut()?.add(command, is_deferrable, Instant::now()))
    }

    /// Returns when the next batch should be proposed to Raft, or `None` if it is empty.
    pub(crate) fn flush_at(&self, is_in_flight: bool) -> Option<Instant> {
        self.lock().as_ref()?.flush_at(is_in_flight)
    }

    /// Takes the next batch if it is due.
    pub(crate) fn take(&self, is_in_flight: bool) -> Vec<T> {
        let mut next = self.lock();
        next.as_mut()
            .map_or_else(Vec::new, |next| next.take(is_in_flight, Instant::now()))
    }

    /// Closes the queue and drops the pending commands.
    pub(crate) fn close(&self) {
        // Drop the commands after releasing the lock, because a woken proposer may retry immediately.
        let pending = self.lock().take();
        drop(pending);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_wait_if_previous_batch_is_in_flight_or_they_are_not_urgent() {
        let now = Instant::now();
        let mut batch = PendingBatch::default();
        assert_eq!(batch.flush_at(false), None);

        assert!(batch.add("submit", false, now));
        assert!(batch.take(true, now).is_empty(), "a batch is in flight");
        assert!(
            !batch.add("cancel", false, now),
            "the due time should not change"
        );
        assert_eq!(batch.take(false, now), ["submit", "cancel"]);

        batch.add("submit", false, now);
        assert_eq!(batch.flush_at(true), Some(now + MAX_BATCH_WAIT));
        assert_eq!(batch.take(true, now + MAX_BATCH_WAIT), ["submit"]);

        assert!(batch.add("books", true, now));
        assert!(
            batch.take(false, now).is_empty(),
            "a deferrable command should wait"
        );
        assert_eq!(batch.flush_at(false), Some(now + MAX_DEFERRAL));
        assert!(
            batch.add("submit", false, now),
            "an urgent command should be due immediately"
        );
        assert_eq!(batch.take(false, now), ["books", "submit"]);

        let sooner = (1..=FULL_BATCH_SIZE).filter(|_| batch.add("submit", false, now));
        assert_eq!(
            sooner.count(),
            2,
            "only the first command and a full batch should wake the driver"
        );
        assert_eq!(batch.take(true, now).len(), FULL_BATCH_SIZE);
    }

    #[test]
    fn close_drops_pending_commands_and_rejects_new_ones() {
        let queue = BatchQueue::default();
        let command = std::sync::Arc::new(());
        assert_eq!(queue.add(command.clone(), false), Some(true));
        queue.close();
        assert_eq!(std::sync::Arc::strong_count(&command), 1);
        assert_eq!(queue.add(command, false), None);
    }
}
