//! An exponentially weighted moving average of GPU use.
//!
//! GPU use is constant between allocation changes, so the average can be computed for any time without periodic
//! updates. Fixed-point arithmetic gives the same result on every coordinator.

use platform_spec::{PoolName, TenantName, UserName};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Fractional bits of the average. A million updates lose less than 0.001 milli-GPUs to rounding.
const FRACTION_BITS: u32 = 32;
const FACTOR_BITS: u32 = 63;
/// Fractional bits of the exponent `elapsed / half_life`. One microsecond divided by one month needs 41 bits.
const EXPONENT_BITS: u32 = 56;

/// `2^-(2^-bit)` for each fractional bit of an exponent. Each is the square root of the previous one.
const ROOTS: [u64; EXPONENT_BITS as usize] = roots();

const fn roots() -> [u64; EXPONENT_BITS as usize] {
    let mut roots = [0; EXPONENT_BITS as usize];
    let mut root: u128 = 1 << (FACTOR_BITS - 1);
    let mut bit = 0;
    while bit < roots.len() {
        root = (root << FACTOR_BITS).isqrt();
        roots[bit] = root as u64;
        bit += 1;
    }
    roots
}

/// Computes `2^-(elapsed / half_life)` with [`FACTOR_BITS`] fractional bits.
fn decay_factor(elapsed_us: u64, half_life_us: u64) -> u64 {
    let exponent = (u128::from(elapsed_us) << EXPONENT_BITS) / u128::from(half_life_us);
    let halvings = exponent >> EXPONENT_BITS;
    if halvings >= u128::from(FACTOR_BITS) {
        return 0;
    }
    let mut factor: u128 = 1 << FACTOR_BITS;
    for (bit, root) in (0_u32..).zip(ROOTS) {
        if exponent >> (EXPONENT_BITS - 1 - bit) & 1 == 1 {
            factor = (factor * u128::from(root)) >> FACTOR_BITS;
        }
    }
    u64::try_from(factor >> halvings).unwrap_or(u64::MAX)
}

/// A tenant's moving average of GPU use, as of the last change to its allocation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RecentUse {
    /// Average in milli-GPUs, with [`FRACTION_BITS`] fractional bits.
    fine: u64,
    at_us: u64,
}

impl RecentUse {
    /// Creates an average of zero at `now_us`.
    pub fn zero(now_us: u64) -> Self {
        Self {
            fine: 0,
            at_us: now_us,
        }
    }

    /// Returns the average at `now_us` if `held_milli` was in use since the last update. A half-life of 0 yields zero.
    pub fn at(self, now_us: u64, held_milli: u64, half_life_us: u64) -> Self {
        let now_us = now_us.max(self.at_us);
        if half_life_us == 0 {
            return Self::zero(now_us);
        }
        if now_us == self.at_us {
            return self;
        }
        let held = held_milli.min(u64::MAX >> FRACTION_BITS) << FRACTION_BITS;
        let factor = decay_factor(now_us.saturating_sub(self.at_us), half_life_us);
        let scaled = |difference: u64| {
            u64::try_from((u128::from(difference) * u128::from(factor)) >> FACTOR_BITS)
                .unwrap_or(u64::MAX)
        };
        Self {
            // The difference between the average and the current use is halved in every half-life.
            fine: if self.fine > held {
                held + scaled(self.fine - held)
            } else {
                held - scaled(held - self.fine)
            },
            at_us: now_us,
        }
    }

    pub fn at_us(self) -> u64 {
        self.at_us
    }

    pub fn milli(self) -> u64 {
        self.fine >> FRACTION_BITS
    }

    /// Adds another average with the same update time.
    pub fn plus(self, other: Self) -> Self {
        Self {
            fine: self.fine.saturating_add(other.fine),
            ..self
        }
    }

    /// Subtracts another average with the same update time.
    pub fn minus(self, other: Self) -> Self {
        Self {
            fine: self.fine.saturating_sub(other.fine),
            ..self
        }
    }
}

/// Average GPU use by pool and tenant. A tenant's average includes its descendants' use.
pub type RecentUseByPool = BTreeMap<PoolName, BTreeMap<TenantName, RecentUse>>;

/// The epochs of a person's latest starts, or 0 if there was none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct LastStarts {
    pub with_gpus: u64,
    pub without_gpus: u64,
}

pub type UserStarts = BTreeMap<PoolName, BTreeMap<TenantName, BTreeMap<UserName, LastStarts>>>;

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_US: u64 = 3_600_000_000;
    const DAY_US: u64 = 24 * HOUR_US;

    #[test]
    fn average_gpu_use_moves_halfway_to_current_use_every_half_life() {
        let start = RecentUse::default();
        let full = start.at(100 * DAY_US, 8_000, DAY_US);
        assert_eq!(full.milli(), 8_000, "average converges to constant use");
        for (days, expected) in [(0, 8_000), (1, 4_000), (2, 2_000), (3, 1_000), (40, 0)] {
            let later = full.at((100 + days) * DAY_US, 0, DAY_US);
            assert!(
                later.milli().abs_diff(expected) <= 1,
                "{days} days: {later:?}"
            );
        }
        for (days, expected) in [(1, 4_000), (2, 6_000), (3, 7_000)] {
            let now = RecentUse { fine: 0, at_us: 0 }.at(days * DAY_US, 8_000, DAY_US);
            assert!(now.milli().abs_diff(expected) <= 1, "{days} days: {now:?}");
        }
    }

    #[test]
    fn average_is_independent_of_update_frequency() {
        for half_life_us in [HOUR_US, DAY_US, 30 * DAY_US] {
            let single_step = RecentUse::default().at(DAY_US, 64_000, half_life_us);
            let mut many_steps = RecentUse::default();
            let mut times: Vec<u64> = (1..20_000).map(|number| number * 777).collect();
            times.push(DAY_US);
            for time_us in times {
                many_steps = many_steps.at(time_us, 64_000, half_life_us);
            }
            assert!(
                many_steps.milli().abs_diff(single_step.milli()) <= 1,
                "{many_steps:?} {single_step:?}"
            );
        }
    }

    #[test]
    fn decay_factor_matches_floating_point() {
        for elapsed_us in [1, 999, HOUR_US, DAY_US / 3, DAY_US, 5 * DAY_US + 7] {
            let expected = (-(elapsed_us as f64) / DAY_US as f64).exp2();
            let found = decay_factor(elapsed_us, DAY_US) as f64 / (1_u64 << FACTOR_BITS) as f64;
            assert!((expected - found).abs() < 1e-12, "{elapsed_us}: {found}");
        }
    }

    #[test]
    fn extreme_inputs_do_not_overflow() {
        for (now_us, held, half_life_us) in [
            (u64::MAX, u64::MAX, 1),
            (u64::MAX, u64::MAX, u64::MAX),
            (0, u64::MAX, 1),
            (u64::MAX, 5, 0),
        ] {
            let mean = RecentUse::default().at(now_us, held, half_life_us);
            assert!(mean.milli() <= held);
            let back = mean.at(0, held, half_life_us);
            assert_eq!(back.at_us, now_us, "time never goes backwards");
        }
    }
}
