//! Per-tenant rate limiting, using a token bucket that holds one second of requests.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

const SECOND_NS: u64 = 1_000_000_000;

/// A token bucket per tenant. Each is stored as the time at which it will be full, so it needs no refill step.
#[derive(Debug)]
pub struct RateLimiter {
    interval_ns: u64,
    full_at_ns: BTreeMap<String, u64>,
}

impl RateLimiter {
    /// Creates a limiter that allows each tenant `per_second` requests per second.
    pub fn new(per_second: NonZeroU32) -> Self {
        Self {
            interval_ns: SECOND_NS / u64::from(per_second.get()),
            full_at_ns: BTreeMap::new(),
        }
    }

    /// Takes a token from the tenant's bucket. If it is empty, returns the microseconds to wait as the error.
    pub fn try_acquire(&mut self, tenant: &str, now_us: u64) -> Result<(), u64> {
        let now_ns = now_us * 1_000;
        let full_at_ns = match self.full_at_ns.get_mut(tenant) {
            Some(full_at_ns) => full_at_ns,
            None => self.full_at_ns.entry(tenant.to_owned()).or_default(),
        };
        let next_full_ns = now_ns.max(*full_at_ns) + self.interval_ns;
        let wait_ns = next_full_ns.saturating_sub(now_ns + SECOND_NS);
        if wait_ns > 0 {
            return Err(wait_ns.div_ceil(1_000));
        }
        *full_at_ns = next_full_ns;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn limiter(per_second: u32) -> RateLimiter {
        RateLimiter::new(NonZeroU32::new(per_second).unwrap())
    }

    #[test]
    fn allows_one_second_burst_then_throttles() {
        let mut limiter = limiter(10);
        for _ in 0..10 {
            assert_eq!(limiter.try_acquire("research", 0), Ok(()));
        }
        assert_eq!(limiter.try_acquire("research", 0), Err(100_000));
        assert_eq!(limiter.try_acquire("research", 60_000), Err(40_000));
        assert_eq!(
            limiter.try_acquire("sales", 60_000),
            Ok(()),
            "each tenant has its own bucket"
        );
        assert_eq!(limiter.try_acquire("research", 100_000), Ok(()));
        assert_eq!(limiter.try_acquire("research", 100_000), Err(100_000));
    }

    proptest! {
        #[test]
        fn throttles_clients_above_the_rate_and_never_those_within_it(
            per_second in 1_u32..2_000,
            pauses_us in proptest::collection::vec(0_u64..200_000, 1..300),
        ) {
            let mut greedy = limiter(per_second);
            let mut steady = limiter(per_second);
            let (mut now_us, mut taken, mut next_us) = (0, 0_u64, 0);
            for pause_us in pauses_us {
                now_us += pause_us;
                while greedy.try_acquire("t", now_us).is_ok() {
                    taken += 1;
                }
                let limit = u64::from(per_second) * (now_us + SECOND_NS / 1_000) / 1_000_000 + 1;
                prop_assert!(taken <= limit, "{} of {}", taken, limit);
                if now_us >= next_us {
                    prop_assert_eq!(steady.try_acquire("t", now_us), Ok(()));
                    next_us = now_us + 1_000_000_u64.div_ceil(u64::from(per_second));
                }
            }
        }
    }
}
