//! Exponential back-off for retries and polls.

use std::time::Duration;

/// A delay that doubles with each retry, up to a maximum.
#[derive(Debug, Clone, Copy)]
pub struct Backoff {
    initial: Duration,
    max: Duration,
}

impl Backoff {
    /// Starts at `initial` and never exceeds `max`.
    pub const fn new(initial: Duration, max: Duration) -> Self {
        Self { initial, max }
    }

    /// The initial delay, doubled `retries` times.
    pub fn delay(self, retries: u32) -> Duration {
        let factor = 2_u32.saturating_pow(retries);
        self.initial.saturating_mul(factor).min(self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_doubles_up_to_the_maximum() {
        let backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));
        let delays = [0, 1, 5, 6, u32::MAX].map(|retries| backoff.delay(retries).as_millis());
        assert_eq!(delays, [50, 100, 1_600, 2_000, 2_000]);
    }
}
