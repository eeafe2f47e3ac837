//! Tracks activity on a client connection, which many HTTP/2 requests may share, to decide when to close it.

use std::collections::BTreeSet;

/// A logical timestamp: the number of request and response events so far on one client connection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Mark(u64);

/// Request and response activity on one connection. An event counter stands in for time, to avoid clock reads.
#[derive(Debug, Default)]
pub struct Activity {
    latest: Mark,
    /// Number of requests that are waiting for response data. Each such request has its own timeout.
    waiting: usize,
    /// For each response chunk not yet written to the client, the logical time at which it became ready.
    unsent: BTreeSet<Mark>,
}

impl Activity {
    /// Returns the current logical timestamp.
    pub fn mark(&self) -> Mark {
        self.latest
    }

    /// Records that a request is waiting for its response or the next chunk of it.
    pub fn begin_wait(&mut self) {
        self.latest.0 += 1;
        self.waiting += 1;
    }

    pub fn end_wait(&mut self) {
        self.latest.0 += 1;
        self.waiting -= 1;
    }

    /// Records that a response chunk is ready to be written.
    pub fn queue(&mut self) -> Mark {
        self.latest.0 += 1;
        self.unsent.insert(self.latest);
        self.latest
    }

    /// Records that a chunk was written or discarded.
    pub fn dequeue(&mut self, queued: Mark) {
        self.latest.0 += 1;
        self.unsent.remove(&queued);
    }

    /// Returns whether the client has neither sent nor read since `since`, and no request is waiting on the gateway.
    pub fn is_inactive(&self, since: Mark) -> bool {
        self.latest == since && self.waiting == 0
    }

    /// Returns whether the connection is inactive and has no unsent data.
    pub fn is_idle(&self, since: Mark) -> bool {
        self.is_inactive(since) && self.unsent.is_empty()
    }

    /// Returns whether a response chunk has stayed unsent since `since`, even if other requests made progress.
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
    fn connection_with_unread_response_is_inactive_but_not_idle() {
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
