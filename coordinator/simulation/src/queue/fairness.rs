//! Measures how much of its quota each tenant received in a simulation, and how long it waited while others borrowed.

use std::collections::BTreeMap;

const WHOLE_GPU_MILLI: u64 = 1_000;

/// The GPUs that a tenant is using, and those that its queued runs request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct TenantDemand {
    pub(super) used_milli: u64,
    pub(super) waiting_milli: u64,
    /// Milli-GPUs requested by the smallest queued run, if any.
    pub(super) min_waiting_milli: Option<u64>,
}

/// Maintains a [`TenantDemand`] as runs are queued, started and stopped.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct DemandTracker {
    used_gpus: u64,
    /// Number of queued runs by GPU count.
    waiting: BTreeMap<u32, u64>,
}

impl DemandTracker {
    pub(super) fn enqueue(&mut self, gpus: u32) {
        *self.waiting.entry(gpus).or_default() += 1;
    }

    pub(super) fn start(&mut self, gpus: u32) {
        self.used_gpus += u64::from(gpus);
        if let Some(count) = self.waiting.get_mut(&gpus) {
            *count -= 1;
            if *count == 0 {
                self.waiting.remove(&gpus);
            }
        }
    }

    pub(super) fn stop(&mut self, gpus: u32) {
        self.used_gpus -= u64::from(gpus);
    }

    pub(super) fn demand(&self) -> TenantDemand {
        let waiting = self.waiting.iter();
        let smallest = self.waiting.keys().next();
        TenantDemand {
            used_milli: self.used_gpus * WHOLE_GPU_MILLI,
            waiting_milli: waiting
                .map(|(gpus, count)| u64::from(*gpus) * count * WHOLE_GPU_MILLI)
                .sum(),
            min_waiting_milli: smallest.map(|gpus| u64::from(*gpus) * WHOLE_GPU_MILLI),
        }
    }
}

/// A tenant's GPU usage over time, and the usage that its quota entitled it to.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) struct QuotaAccount {
    quota_milli: u64,
    pub(super) used_gpu_milli_us: u128,
    /// GPU time that the quota entitled the tenant to: `min(quota, demand)`, integrated over time.
    entitled_gpu_milli_us: u128,
    /// GPU time that the tenant received within its quota: `min(quota, usage)`, integrated over time.
    satisfied_gpu_milli_us: u128,
    /// Time during which the tenant had running or queued runs.
    active_us: u64,
    /// Time during which a run within this tenant's quota waited while another tenant was over quota.
    violated_us: u64,
}

impl QuotaAccount {
    /// Returns the fraction of its entitled GPU time that the tenant received, or 1 if it was entitled to none.
    pub(super) fn satisfaction(&self) -> f64 {
        if self.entitled_gpu_milli_us == 0 {
            1.0
        } else {
            self.satisfied_gpu_milli_us as f64 / self.entitled_gpu_milli_us as f64
        }
    }

    /// Returns the fraction of the tenant's active time in which a run within quota waited while others borrowed.
    pub(super) fn violation_share(&self) -> f64 {
        if self.active_us == 0 {
            0.0
        } else {
            self.violated_us as f64 / self.active_us as f64
        }
    }
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct Fairness {
    pub(super) accounts: Vec<QuotaAccount>,
    now_us: u64,
}

impl Fairness {
    pub(super) fn new(quota_milli: Vec<u64>) -> Self {
        Self {
            accounts: quota_milli
                .into_iter()
                .map(|quota_milli| QuotaAccount {
                    quota_milli,
                    ..QuotaAccount::default()
                })
                .collect(),
            now_us: 0,
        }
    }

    pub(super) fn now_us(&self) -> u64 {
        self.now_us
    }

    /// Updates every tenant's totals up to `now_us`, assuming constant demand since the previous call.
    pub(super) fn advance(&mut self, now_us: u64, demand_of: &dyn Fn(usize) -> TenantDemand) {
        let elapsed_us = now_us.saturating_sub(std::mem::replace(&mut self.now_us, now_us));
        if elapsed_us == 0 {
            return;
        }
        let elapsed = u128::from(elapsed_us);
        let demands: Vec<TenantDemand> = (0..self.accounts.len()).map(demand_of).collect();
        let over: Vec<bool> = self
            .accounts
            .iter()
            .zip(&demands)
            .map(|(account, demand)| demand.used_milli > account.quota_milli)
            .collect();
        let over_count = over.iter().filter(|is_over| **is_over).count();
        for ((account, demand), is_over) in self.accounts.iter_mut().zip(demands).zip(over) {
            let used_milli = demand.used_milli;
            let demand_milli = used_milli + demand.waiting_milli;
            if demand_milli == 0 {
                continue;
            }
            let entitled = demand_milli.min(account.quota_milli);
            account.active_us += elapsed_us;
            account.used_gpu_milli_us += u128::from(used_milli) * elapsed;
            account.entitled_gpu_milli_us += u128::from(entitled) * elapsed;
            account.satisfied_gpu_milli_us += u128::from(used_milli.min(entitled)) * elapsed;
            let is_underserved = demand
                .min_waiting_milli
                .is_some_and(|smallest| used_milli + smallest <= account.quota_milli);
            if is_underserved && over_count > usize::from(is_over) {
                account.violated_us += elapsed_us;
            }
        }
    }
}
