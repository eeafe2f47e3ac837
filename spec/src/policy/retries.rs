//! Exponential back-off between the attempts of a failed run.

use serde::{Deserialize, Serialize};

/// Retry delay that doubles after each failure, up to a maximum.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetryPolicy {
    /// Delay after the first failure. 0 disables back-off.
    pub first_wait_ms: u64,
    pub longest_wait_ms: u64,
}

impl Default for RetryPolicy {
    /// The initial delay prevents a tight crash loop without keeping an interactive user waiting. The maximum is long
    /// enough for an external service to restart.
    fn default() -> Self {
        Self {
            first_wait_ms: 5_000,
            longest_wait_ms: 300_000,
        }
    }
}

impl RetryPolicy {
    pub fn wait_ms(&self, failures: u32) -> u64 {
        let doublings = failures.saturating_sub(1);
        2_u64
            .checked_pow(doublings)
            .and_then(|factor| self.first_wait_ms.checked_mul(factor))
            .unwrap_or(if self.first_wait_ms == 0 { 0 } else { u64::MAX })
            .min(self.longest_wait_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_delay_doubles_up_to_maximum() {
        let policy = RetryPolicy::default();
        for (failures, wait_ms) in [
            (1, 5_000),
            (2, 10_000),
            (3, 20_000),
            (6, 160_000),
            (7, 300_000),
            (64, 300_000),
            (u32::MAX, 300_000),
        ] {
            assert_eq!(policy.wait_ms(failures), wait_ms, "{failures} failures");
        }
        let immediate = RetryPolicy {
            first_wait_ms: 0,
            ..policy
        };
        assert_eq!((immediate.wait_ms(1), immediate.wait_ms(100)), (0, 0));
    }
}
