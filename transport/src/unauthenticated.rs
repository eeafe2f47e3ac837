//! Limits connections that have not authenticated yet.
//!
//! Each uses a file descriptor, so an attacker could lock others out by opening many. They are closed after a timeout,
//! and the oldest is evicted at the limit, since legitimate clients authenticate promptly.

use rustix::process::{Resource, getrlimit};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

const AUTH_TIMEOUT: Duration = Duration::from_secs(30);
/// Unauthenticated connections may use a quarter of the process's file descriptors.
const FD_LIMIT_DIVISOR: u64 = 4;
/// Upper limit on unauthenticated connections, which bounds their memory use (a few kilobytes each).
const MAX_CONNECTIONS: u64 = 4_096;

/// Tracks and limits one server's unauthenticated connections.
#[derive(Debug)]
pub struct PreAuthLimiter {
    limit: usize,
    timeout: Duration,
    waiting: Mutex<PendingConnections>,
}

#[derive(Debug, Default)]
struct PendingConnections {
    next: u64,
    /// For each unauthenticated connection, oldest first, the signal that tells it to close.
    connections: BTreeMap<u64, Arc<Notify>>,
}

/// Counts a connection as unauthenticated until it authenticates or the guard is dropped.
#[derive(Debug)]
pub struct PreAuthGuard {
    id: u64,
    deadline: Instant,
    evict: Arc<Notify>,
    is_authenticated: AtomicBool,
    limiter: Arc<PreAuthLimiter>,
}

impl PreAuthLimiter {
    /// Allows up to `limit` unauthenticated connections, each for at most `timeout`.
    pub fn new(limit: usize, timeout: Duration) -> Arc<Self> {
        Arc::new(Self {
            limit,
            timeout,
            waiting: Mutex::default(),
        })
    }

    /// Creates a limiter whose cap on unauthenticated connections follows from the process's file descriptor limit.
    pub fn from_fd_limit() -> Arc<Self> {
        let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let limit = (files / FD_LIMIT_DIVISOR).clamp(1, MAX_CONNECTIONS);
        Self::new(usize::try_from(limit).unwrap_or(usize::MAX), AUTH_TIMEOUT)
    }

    fn waiting(&self) -> MutexGuard<'_, PendingConnections> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a new connection. If too many are now unauthenticated, tells the oldest of those to close.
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
    /// Marks the connection as authenticated, so that the limiter no longer counts or closes it.
    pub fn mark_authenticated(&self) {
        if !self.is_authenticated.swap(true, Ordering::Relaxed) {
            self.limiter.waiting().connections.remove(&self.id);
        }
    }

    pub fn is_authenticated(&self) -> bool {
        self.is_authenticated.load(Ordering::Relaxed)
    }

    /// Completes when the connection must be closed. Never completes once it has authenticated.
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
        // This connection was chosen for eviction, but authenticates just in time.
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
