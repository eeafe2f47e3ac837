//! Polling for a condition with a timeout.

use std::time::{Duration, Instant};

/// Default timeout, long enough for a loaded two-core machine.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(300);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Polls until `condition` returns `Some`. On timeout, panics with a message that includes `what`.
#[track_caller]
pub fn eventually<T>(what: &str, condition: impl FnMut() -> Option<T>) -> T {
    eventually_within(WAIT_TIMEOUT, what, condition)
}

/// Like [`eventually`], with a custom timeout.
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
        // A poll often spawns a process, so spend at most a fifth of the time polling.
        std::thread::sleep(POLL_INTERVAL.max(poll_started.elapsed() * 4));
    }
}
