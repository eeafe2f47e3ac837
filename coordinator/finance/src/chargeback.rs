//! Which cost centre pays what: its own runs, and its part of the shared cost.

use crate::statement::Statement;
use platform_spec::{SharedCost, cost_micro};
use std::collections::BTreeMap;

/// Cost that no run caused, in millionths of the currency.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Shared {
    /// Devices that no run held, at list prices.
    pub idle_micro: u64,
    /// The platform's own.
    pub platform_micro: u64,
}

/// What one cost centre pays.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CentreCost {
    /// Thousandths of devices times microseconds that its runs held.
    pub gpu_milli_us: u128,
    /// What its runs were charged, after discounts, in millionths of the currency.
    pub usage_micro: u64,
    /// The discounts that they got.
    pub discount_micro: u64,
    /// Its part of the shared cost.
    pub shared: Shared,
}

/// A month's cost by cost centre.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chargeback {
    /// By cost centre; `None`: runs that match no rule.
    pub centres: BTreeMap<Option<String>, CentreCost>,
    /// Shared cost that is spread over nobody.
    pub kept: Shared,
}

impl Statement {
    /// The cost of each cost centre. The parts and what is kept add up to the ledger plus the shared cost, exactly.
    pub fn chargeback(&self) -> Chargeback {
        let policy = &self.month.rules.policy;
        let mut centres: BTreeMap<Option<String>, CentreCost> = BTreeMap::new();
        for (key, amount) in &self.uses {
            let centre = centres.entry(key.cost_centre.clone()).or_default();
            centre.gpu_milli_us += amount.gpu_milli_us;
            centre.usage_micro = centre.usage_micro.saturating_add(amount.charged_micro);
            centre.discount_micro = centre.discount_micro.saturating_add(amount.discount_micro);
        }
        if self.is_whole {
            for name in policy.cost_centres.values() {
                centres.entry(Some(name.clone())).or_default();
            }
        }
        let weight = |(name, centre): (&Option<String>, &CentreCost)| match policy.shared_cost {
            SharedCost::Keep => 0,
            SharedCost::Usage => centre.usage_micro,
            SharedCost::Even => u64::from(name.is_some()),
        };
        let weights: Vec<u64> = centres.iter().map(weight).collect();
        let mut kept = self.shared();
        let idle = spread(kept.idle_micro, &weights);
        let platform = spread(kept.platform_micro, &weights);
        for ((centre, idle_micro), platform_micro) in centres.values_mut().zip(idle).zip(platform) {
            centre.shared = Shared {
                idle_micro,
                platform_micro,
            };
            kept.idle_micro -= idle_micro;
            kept.platform_micro -= platform_micro;
        }
        Chargeback { centres, kept }
    }

    fn shared(&self) -> Shared {
        if !self.is_whole {
            return Shared::default();
        }
        let month = &self.month;
        let idle = self.idle().into_iter();
        let idle = idle.map(|(key, time)| cost_micro(time, key.list_price_micro));
        let passed = [
            month.until_us - month.start_us,
            month.end_us - month.until_us,
        ];
        Shared {
            idle_micro: idle.fold(0, u64::saturating_add),
            platform_micro: spread(month.rules.policy.platform_cost_micro, &passed)[0],
        }
    }
}

/// Divides an amount in proportion to weights. Millionths that rounding leaves over go to the largest remainders, the
/// first of equal ones first. Without any weight nobody gets anything.
pub(crate) fn spread(amount: u64, weights: &[u64]) -> Vec<u64> {
    let whole: u128 = weights.iter().copied().map(u128::from).sum();
    if whole == 0 {
        return vec![0; weights.len()];
    }
    let exact = |index: usize| u128::from(amount) * u128::from(weights[index]);
    let mut order: Vec<usize> = (0..weights.len()).collect();
    // No part is larger than the amount.
    let mut parts: Vec<u64> = order
        .iter()
        .map(|index| (exact(*index) / whole) as u64)
        .collect();
    let left = amount - parts.iter().sum::<u64>();
    order.sort_by_key(|index| std::cmp::Reverse(exact(*index) % whole));
    for index in order.into_iter().take(left as usize) {
        parts[index] += 1;
    }
    parts
}
