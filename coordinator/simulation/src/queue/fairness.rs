//! Whether tenants had what their quotas promise: integrals over time, kept between events.

use std::collections::BTreeMap;

const WHOLE_GPU_MILLI: u64 = 1_000;

/// What a tenant uses and waits for at one time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct TenantDemand {
    pub(super) used_milli: u64,
    /// Of all that wait, in sum.
    pub(super) waiting_milli: u64,
    /// Of the smallest that waits; absent: none does.
    pub(super) min_waiting_milli: Option<u64>,
}

/// The same, counted run by run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct DemandTracker {
    used_gpus: u64,
    /// How many wait, by their GPUs.
    waiting: BTreeMap<u32, u64>,
}

impl DemandTracker {
    pub(super) fn enqueue(&mut self, gpus: u32) {
        *self.waiting.entry(gpus).or_default() += 1;
    }

    /// One that waited holds its GPUs.
    pub(super) fn start(&mut self, gpus: u32) {
        self.used_gpus += u64::from(gpus);
        if let Some(count) = self.waiting.get_mut(&gpus) {
            *count -= 1;
            if *count == 0 {
                self.waiting.remove(&gpus);
            }
        }
    }

    /// One holds its GPUs no longer.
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

/// What one tenant used, was owed and missed.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) struct QuotaAccount {
    quota_milli: u64,
    /// Integral of use.
    pub(super) used_gpu_milli_us: u128,
    /// Integral of the lesser of quota and demand.
    entitled_gpu_milli_us: u128,
    /// Of that, what it used.
    satisfied_gpu_milli_us: u128,
    /// Time with any demand.
    active_us: u64,
    /// Time in which a run within its quota waited while another tenant was over its own.
    violated_us: u64,
}

impl QuotaAccount {
    /// Use within quota and demand, over what was owed. 1 for a tenant that asked nothing.
    pub(super) fn satisfaction(&self) -> f64 {
        if self.entitled_gpu_milli_us == 0 {
            1.0
        } else {
            self.satisfied_gpu_milli_us as f64 / self.entitled_gpu_milli_us as f64
        }
    }

    /// Share of its active time in which its quota was violated.
    pub(super) fn violation_share(&self) -> f64 {
        if self.active_us == 0 {
            0.0
        } else {
            self.violated_us as f64 / self.active_us as f64
        }
    }
}

/// The accounts, brought forward from event to event.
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

    /// Nothing happened until `now_us`. `of` says how a tenant stands.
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
