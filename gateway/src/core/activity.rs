//! What is happening on a caller's connection, to decide when it is closed. HTTP/2 has many requests on one.

use std::collections::BTreeSet;

/// A point in the history of one connection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Mark(u64);

/// The requests and answers of one connection. It counts events, so that no request has to read a clock.
#[derive(Debug, Default)]
pub struct Activity {
    latest: Mark,
    /// Requests for which the gateway has nothing to send yet. Their waits have timeouts of their own.
    waiting: usize,
    /// When each chunk was queued that has not been written yet.
    unsent: BTreeSet<Mark>,
}

impl Activity {
    /// The present.
    pub fn mark(&self) -> Mark {
        self.latest
    }

    /// A request waits for its answer, or for the next chunk of it.
    pub fn begin_wait(&mut self) {
        self.latest.0 += 1;
        self.waiting += 1;
    }

    /// It waits no longer.
    pub fn end_wait(&mut self) {
        self.latest.0 += 1;
        self.waiting -= 1;
    }

    /// A chunk of an answer is ready to be written.
    pub fn queue(&mut self) -> Mark {
        self.latest.0 += 1;
        self.unsent.insert(self.latest);
        self.latest
    }

    /// That chunk was written or discarded.
    pub fn dequeue(&mut self, queued: Mark) {
        self.latest.0 += 1;
        self.unsent.remove(&queued);
    }

    /// Whether nothing has happened, and not because of the gateway: the caller neither asks nor reads.
    pub fn is_inactive(&self, since: Mark) -> bool {
        self.latest == since && self.waiting == 0
    }

    /// Whether it is quiet, and closing it would lose no answer.
    pub fn is_idle(&self, since: Mark) -> bool {
        self.is_inactive(since) && self.unsent.is_empty()
    }

    /// Whether the caller has left one answer unread, whatever it does with the others.
    pub fn is_stalled(&self, since: Mark) -> bool {
        self.unsent.first().is_some_and(|queued| *queued <= since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_is_active_while_any_request_waits() {
        let mut activity = Activity::default();
        activity.begin_wait();
        activity.begin_wait();
        activity.end_wait();
        let mark = activity.mark();
        assert!(!activity.is_inactive(mark));
        activity.end_wait();
        assert!(!activity.is_inactive(mark), "a request has just ended");
        assert!(activity.is_idle(activity.mark()));
    }

    #[test]
    fn unread_response_is_inactive_but_not_idle() {
        let mut activity = Activity::default();
        let chunk = activity.queue();
        let mark = activity.mark();
        assert!(activity.is_inactive(mark) && !activity.is_idle(mark));
        activity.dequeue(chunk);
        assert!(!activity.is_inactive(mark));
        assert!(activity.is_idle(activity.mark()));
    }

    #[test]
    fn detects_stalled_response_despite_other_activity() {
        let mut activity = Activity::default();
        let before = activity.mark();
        let unread = activity.queue();
        assert!(
            !activity.is_stalled(before),
            "the chunk was queued after the mark"
        );
        let mark = activity.mark();
        let other = activity.queue();
        activity.dequeue(other);
        assert!(!activity.is_inactive(mark) && activity.is_stalled(mark));
        activity.dequeue(unread);
        assert!(!activity.is_stalled(mark));
    }
}
