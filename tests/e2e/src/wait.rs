//! Waiting without guessing: a condition, a deadline, and what was waited for when it passes.

use std::time::{Duration, Instant};

/// Long enough for a loaded machine of two cores; a test that reaches it has failed.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(300);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Asks until `condition` answers, and panics naming `what` when it does not in time.
#[track_caller]
pub fn eventually<T>(what: &str, condition: impl FnMut() -> Option<T>) -> T {
    eventually_within(WAIT_TIMEOUT, what, condition)
}

/// The same with a patience of one's own.
#[track_caller]
pub fn eventually_within<T>(
    timeout: Duration,
    what: &str,
    mut condition: impl FnMut() -> Option<T>,
) -> T {
    let started = Instant::now();
    loop {
        let poll_started = Instant::now();
        if let Some(value) = condition() {
            return value;
        }
        assert!(
            started.elapsed() < timeout,
            "timed out after {timeout:?} waiting until: {what}"
        );
        // Asking often starts a process: it takes a fifth of the time at the most, and leaves the rest to what is awaited.
        std::thread::sleep(POLL_INTERVAL.max(poll_started.elapsed() * 4));
    }
}
