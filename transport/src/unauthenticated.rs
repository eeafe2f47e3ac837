//! Connections whose other end has not said yet who it is.
//!
//! Each costs a server an open file, and whoever opens many of them and says nothing could keep everybody out. So they are
//! closed after a while, and there is a number of them from which on the oldest makes room for the newest: whoever has
//! something to say says it at once. Connections of known callers do not count.

use rustix::process::{Resource, getrlimit};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

/// For how long most servers wait for a caller to be known.
const KNOWN_WITHIN: Duration = Duration::from_secs(30);
/// The part of a process's open files that they may take.
const PART_OF_FILES: u64 = 4;
/// A few kilobytes of memory each.
const MOST: u64 = 4_096;

/// Those of one server.
#[derive(Debug)]
pub struct Strangers {
    most: usize,
    within: Duration,
    waiting: Mutex<Waiting>,
}

#[derive(Debug, Default)]
struct Waiting {
    next: u64,
    /// By the order in which they came, with what tells each that it has to leave.
    all: BTreeMap<u64, Arc<Notify>>,
}

/// One of them.
#[derive(Debug)]
pub struct Stranger {
    number: u64,
    until: Instant,
    leave: Arc<Notify>,
    is_known: AtomicBool,
    strangers: Arc<Strangers>,
}

impl Strangers {
    /// So many at once, each for so long.
    pub fn new(most: usize, within: Duration) -> Arc<Self> {
        Arc::new(Self {
            most,
            within,
            waiting: Mutex::default(),
        })
    }

    /// As many as this process can have beside its callers.
    pub fn of_this_process() -> Arc<Self> {
        let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let most = (files / PART_OF_FILES).clamp(1, MOST);
        Self::new(usize::try_from(most).unwrap_or(usize::MAX), KNOWN_WITHIN)
    }

    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A connection has come in; the oldest is told to leave where there are too many now.
    pub fn admit(self: &Arc<Self>) -> Arc<Stranger> {
        let leave = Arc::new(Notify::new());
        let mut waiting = self.waiting();
        let number = waiting.next;
        waiting.next += 1;
        waiting.all.insert(number, Arc::clone(&leave));
        if waiting.all.len() > self.most
            && let Some((_, oldest)) = waiting.all.pop_first()
        {
            oldest.notify_one();
        }
        drop(waiting);
        Arc::new(Stranger {
            number,
            until: Instant::now() + self.within,
            leave,
            is_known: AtomicBool::new(false),
            strangers: Arc::clone(self),
        })
    }
}

impl Stranger {
    /// Its caller has said who it is.
    pub fn is_known_now(&self) {
        if !self.is_known.swap(true, Ordering::Relaxed) {
            self.strangers.waiting().all.remove(&self.number);
        }
    }

    /// Whether its caller has.
    pub fn is_known(&self) -> bool {
        self.is_known.load(Ordering::Relaxed)
    }

    /// Ends when the connection has to be closed, which is never once its caller is known.
    pub async fn has_to_leave(self: Arc<Self>) {
        tokio::select! {
            () = self.leave.notified() => {}
            () = sleep_until(self.until) => {}
        }
        if self.is_known() {
            std::future::pending().await
        }
    }
}

impl Drop for Stranger {
    fn drop(&mut self) {
        self.is_known_now();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    fn has_to_leave(stranger: &Arc<Stranger>) -> bool {
        let leaves = pin!(Arc::clone(stranger).has_to_leave());
        leaves.poll(&mut Context::from_waker(Waker::noop())) == Poll::Ready(())
    }

    #[tokio::test]
    async fn the_oldest_stranger_makes_room_for_the_newest_and_who_is_known_stays() {
        let strangers = Strangers::new(2, Duration::from_secs(3_600));
        let [known, oldest, left] = [(); 3].map(|()| strangers.admit());
        // There was one too many, and it has said who it is at the last moment.
        known.is_known_now();
        assert!(!has_to_leave(&known));
        drop(left);
        let newer = strangers.admit();
        assert!(!has_to_leave(&oldest));
        let newest = strangers.admit();
        assert!(has_to_leave(&oldest));
        assert!(!has_to_leave(&newer) && !has_to_leave(&newest));
    }

    #[tokio::test]
    async fn whoever_says_nothing_for_too_long_has_to_leave() {
        let strangers = Strangers::new(2, Duration::ZERO);
        let (known, silent) = (strangers.admit(), strangers.admit());
        known.is_known_now();
        silent.has_to_leave().await;
        assert!(!has_to_leave(&known));
    }
}
