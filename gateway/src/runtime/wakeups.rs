//! Polls a sub-future of a task only after that sub-future was woken.
//!
//! One task drives a client connection, its timers and a replica connection. If they shared the task's waker, every
//! wake-up would poll them all. hyper's client also wakes itself several times per request, and an idle replica
//! connection would wake the task that last used it.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

/// Number of consecutive polls after which a self-waking future yields to other tasks.
const MAX_POLLS: usize = 4;

/// A dedicated waker for one sub-future.
#[derive(Debug)]
pub struct WakeFilter {
    signal: Arc<Signal>,
    waker: Waker,
}

#[derive(Debug)]
struct Signal {
    is_woken: AtomicBool,
    /// Waker of the task waiting on the sub-future, if any.
    task: Mutex<Option<Waker>>,
}

impl Signal {
    fn task(&self) -> MutexGuard<'_, Option<Waker>> {
        self.task.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.is_woken.swap(true, Ordering::AcqRel) {
            return;
        }
        let task = self.task().take();
        if let Some(task) = task {
            task.wake();
        }
    }
}

impl WakeFilter {
    /// Starts in the woken state, so that the first poll runs.
    pub fn new() -> Self {
        let signal = Arc::new(Signal {
            is_woken: AtomicBool::new(true),
            task: Mutex::new(None),
        });
        let waker = Waker::from(Arc::clone(&signal));
        Self { signal, waker }
    }

    /// Polls `inner` if it was woken or was ready last time, and polls again immediately if it wakes itself.
    pub fn poll<T>(
        &self,
        context: &mut Context<'_>,
        mut inner: impl FnMut(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        let is_woken = &self.signal.is_woken;
        for _ in 0..MAX_POLLS {
            if !(is_woken.load(Ordering::Acquire) && is_woken.swap(false, Ordering::AcqRel)) {
                break;
            }
            if let Poll::Ready(value) = inner(&mut Context::from_waker(&self.waker)) {
                is_woken.store(true, Ordering::Release);
                return Poll::Ready(value);
            }
        }
        let mut task = self.signal.task();
        // Checked under the lock, so a concurrent wake-up is either seen here or finds the stored waker.
        if is_woken.load(Ordering::Acquire) {
            context.waker().wake_by_ref();
        } else if !task
            .as_ref()
            .is_some_and(|task| task.will_wake(context.waker()))
        {
            *task = Some(context.waker().clone());
        }
        Poll::Pending
    }
}

/// Runs `future` with its own waker, so that it is only polled after being woken.
pub async fn when_woken<F: Future>(future: F) -> F::Output {
    let (wakeups, mut future) = (WakeFilter::new(), pin!(future));
    poll_fn(|context| wakeups.poll(context, |context| future.as_mut().poll(context))).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::AtomicUsize;

    #[derive(Default)]
    struct WakeCounter(AtomicUsize);

    impl Wake for WakeCounter {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn task() -> (Arc<WakeCounter>, Waker) {
        let count = Arc::<WakeCounter>::default();
        (Arc::clone(&count), count.into())
    }

    #[test]
    fn polls_only_after_wakeup_and_wakes_latest_task() {
        let (wakeups, mut wakers) = (WakeFilter::new(), Vec::new());
        let tasks = [task(), task()];
        for (_, task) in &tasks {
            let polled = wakeups.poll(&mut Context::from_waker(task), |context| {
                wakers.push(context.waker().clone());
                Poll::<()>::Pending
            });
            assert!(polled.is_pending());
        }
        assert_eq!(wakers.len(), 1);
        wakers[0].wake_by_ref();
        let woken = tasks.map(|(count, _)| count.0.load(Ordering::Relaxed));
        assert_eq!(woken, [0, 1]);
        let mut context = Context::from_waker(Waker::noop());
        for value in [1, 2] {
            let polled = wakeups.poll(&mut context, |_| Poll::Ready(value));
            assert_eq!(polled, Poll::Ready(value));
        }
    }

    #[test]
    fn self_waking_future_is_repolled_up_to_limit() {
        for (wakes, expected) in [(2, (3, 0)), (usize::MAX, (MAX_POLLS, 1))] {
            let ((count, task), mut polls) = (task(), 0);
            let polled = WakeFilter::new().poll(&mut Context::from_waker(&task), |context| {
                polls += 1;
                if polls <= wakes {
                    context.waker().wake_by_ref();
                }
                Poll::<()>::Pending
            });
            assert!(polled.is_pending());
            assert_eq!((polls, count.0.load(Ordering::Relaxed)), expected);
        }
    }
}
