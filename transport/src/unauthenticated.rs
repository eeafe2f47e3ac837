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
const AUTH_TIMEOUT: Duration = Duration::from_secs(30);
/// The part of a process's open files that they may take.
const FD_LIMIT_DIVISOR: u64 = 4;
/// A few kilobytes of memory each.
const MAX_CONNECTIONS: u64 = 4_096;

/// Those of one server.
#[derive(Debug)]
pub struct PreAuthLimiter {
    limit: usize,
    timeout: Duration,
    waiting: Mutex<PendingConnections>,
}

#[derive(Debug, Default)]
struct PendingConnections {
    next: u64,
    /// By the order in which they came, with what tells each that it has to leave.
    connections: BTreeMap<u64, Arc<Notify>>,
}

/// One of them.
#[derive(Debug)]
pub struct PreAuthGuard {
    id: u64,
    deadline: Instant,
    evict: Arc<Notify>,
    is_authenticated: AtomicBool,
    limiter: Arc<PreAuthLimiter>,
}

impl PreAuthLimiter {
    /// So many at once, each for so long.
    pub fn new(limit: usize, timeout: Duration) -> Arc<Self> {
        Arc::new(Self {
            limit,
            timeout,
            waiting: Mutex::default(),
        })
    }

    /// As many as this process can have beside its callers.
    pub fn from_fd_limit() -> Arc<Self> {
        let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let limit = (files / FD_LIMIT_DIVISOR).clamp(1, MAX_CONNECTIONS);
        Self::new(usize::try_from(limit).unwrap_or(usize::MAX), AUTH_TIMEOUT)
    }

    fn waiting(&self) -> MutexGuard<'_, PendingConnections> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A connection has come in; the oldest is told to leave where there are too many now.
    pub fn admit(self: &Arc<Self>) -> Arc<PreAuthGuard> {
        let evict = Arc::new(Notify::new());
        let mut waiting = self.waiting();
        let id = waiting.next;
        waiting.next += 1;
        waiting.connections.insert(id, Arc::clone(&evict));
        if waiting.connections.len() > self.limit
            && let Some((_, oldest)) = waiting.connections.pop_first()
        {
            oldest.notify_one();
        }
        drop(waiting);
        Arc::new(PreAuthGuard {
            id,
            deadline: Instant::now() + self.timeout,
            evict,
            is_authenticated: AtomicBool::new(false),
            limiter: Arc::clone(self),
        })
    }
}

impl PreAuthGuard {
    /// Its caller has said who it is.
    pub fn mark_authenticated(&self) {
        if !self.is_authenticated.swap(true, Ordering::Relaxed) {
            self.limiter.waiting().connections.remove(&self.id);
        }
    }

    /// Whether its caller has.
    pub fn is_authenticated(&self) -> bool {
        self.is_authenticated.load(Ordering::Relaxed)
    }

    /// Ends when the connection has to be closed, which is never once its caller is known.
    pub async fn evicted(self: Arc<Self>) {
        tokio::select! {
            () = self.evict.notified() => {}
            () = sleep_until(self.deadline) => {}
        }
        if self.is_authenticated() {
            std::future::pending().await
        }
    }
}

impl Drop for PreAuthGuard {
    fn drop(&mut self) {
        self.mark_authenticated();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    fn is_evicted(guard: &Arc<PreAuthGuard>) -> bool {
        let eviction = pin!(Arc::clone(guard).evicted());
        eviction.poll(&mut Context::from_waker(Waker::noop())) == Poll::Ready(())
    }

    #[tokio::test]
    async fn evicts_oldest_unauthenticated_connection_at_limit() {
        let limiter = PreAuthLimiter::new(2, Duration::from_secs(3_600));
        let [authenticated, oldest, closed] = [(); 3].map(|()| limiter.admit());
        // There was one too many, and it has said who it is at the last moment.
        authenticated.mark_authenticated();
        assert!(!is_evicted(&authenticated));
        drop(closed);
        let newer = limiter.admit();
        assert!(!is_evicted(&oldest));
        let newest = limiter.admit();
        assert!(is_evicted(&oldest));
        assert!(!is_evicted(&newer) && !is_evicted(&newest));
    }

    #[tokio::test]
    async fn evicts_unauthenticated_connection_after_timeout() {
        let limiter = PreAuthLimiter::new(2, Duration::ZERO);
        let (authenticated, silent) = (limiter.admit(), limiter.admit());
        authenticated.mark_authenticated();
        silent.evicted().await;
        assert!(!is_evicted(&authenticated));
    }
}
