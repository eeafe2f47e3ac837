//! Chargeback: each cost centre pays for its own runs and a part of the shared cost.

use crate::statement::Statement;
use platform_spec::{SharedCost, cost_micro};
use std::collections::BTreeMap;

/// Cost not attributable to any run, in millionths of the currency.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SharedCharges {
    /// Cost of unallocated devices, at list prices.
    pub idle_micro: u64,
    /// Operating cost of the platform itself.
    pub platform_micro: u64,
}

/// Charges of one cost centre.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CentreCost {
    /// GPU time of the cost centre's runs, in milli-GPU-microseconds.
    pub gpu_milli_us: u128,
    /// Usage charges after discounts, in millionths of the currency.
    pub usage_micro: u64,
    /// Total discounts, in millionths of the currency.
    pub discount_micro: u64,
    /// Shared cost allocated to this cost centre.
    pub shared: SharedCharges,
}

/// A month's cost by cost centre.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chargeback {
    /// Charges by cost centre. The key `None` covers runs that match no rule.
    pub centres: BTreeMap<Option<String>, CentreCost>,
    /// Shared cost not allocated to any cost centre.
    pub unallocated: SharedCharges,
}

impl Statement {
    /// Computes each cost centre's charges. These plus `unallocated` equal the ledger total plus the shared cost.
    pub fn chargeback(&self) -> Chargeback {
        let policy = &self.month.rules.policy;
        let mut centres: BTreeMap<Option<String>, CentreCost> = BTreeMap::new();
        for (key, amount) in &self.usage {
            let centre = centres.entry(key.cost_centre.clone()).or_default();
            centre.gpu_milli_us += amount.gpu_milli_us;
            centre.usage_micro = centre.usage_micro.saturating_add(amount.charged_micro);
            centre.discount_micro = centre.discount_micro.saturating_add(amount.discount_micro);
        }
        if self.has_all_tenants {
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
        let mut unallocated = self.shared();
        let idle = apportion(unallocated.idle_micro, &weights);
        let platform = apportion(unallocated.platform_micro, &weights);
        for ((centre, idle_micro), platform_micro) in centres.values_mut().zip(idle).zip(platform) {
            centre.shared = SharedCharges {
                idle_micro,
                platform_micro,
            };
            unallocated.idle_micro -= idle_micro;
            unallocated.platform_micro -= platform_micro;
        }
        Chargeback {
            centres,
            unallocated,
        }
    }

    fn shared(&self) -> SharedCharges {
        if !self.has_all_tenants {
            return SharedCharges::default();
        }
        let month = &self.month;
        let idle = self.idle().into_iter();
        let idle = idle.map(|(key, time)| cost_micro(time, key.list_price_micro));
        let elapsed_and_remaining = [
            month.until_us - month.start_us,
            month.end_us - month.until_us,
        ];
        SharedCharges {
            idle_micro: idle.fold(0, u64::saturating_add),
            platform_micro: apportion(
                month.rules.policy.platform_cost_micro,
                &elapsed_and_remaining,
            )[0],
        }
    }
}

/// Divides `amount` in proportion to `weights` by the largest remainder method; ties go to the lowest index. Returns
/// all zeros if the weights sum to zero.
pub(crate) fn apportion(amount: u64, weights: &[u64]) -> Vec<u64> {
    let total_weight: u128 = weights.iter().copied().map(u128::from).sum();
    if total_weight == 0 {
        return vec![0; weights.len()];
    }
    let exact = |index: usize| u128::from(amount) * u128::from(weights[index]);
    let mut order: Vec<usize> = (0..weights.len()).collect();
    // The cast is lossless: no part exceeds `amount`.
    let mut parts: Vec<u64> = order
        .iter()
        .map(|index| (exact(*index) / total_weight) as u64)
        .collect();
    let remainder = amount - parts.iter().sum::<u64>();
    order.sort_by_key(|index| std::cmp::Reverse(exact(*index) % total_weight));
    for index in order.into_iter().take(remainder as usize) {
        parts[index] += 1;
    }
    parts
}
