//! Charges for reserved CPUs and memory, which are free unless the policy has a price for them.

use crate::runs::{DeviceGrant, Rank};
use crate::state::State;
use coordinator_admission::discount_percent;
use platform_spec::{
    DeviceId, HostResource, QUOTAS_LEVEL, RankPhase, RunId, WorkloadSpec, discounted_micro,
};

/// Returns what each rank reserves, in thousandths of a core or a GiB. It reads the spec, because a rank in a
/// provisioned pool occupies all CPUs of its node.
fn reserved_milli(spec: &WorkloadSpec, resource: HostResource) -> u32 {
    let milli = match resource {
        HostResource::Cpu => spec.cpu_milli.unwrap_or(0),
        HostResource::Memory => spec.memory_mib.unwrap_or(0).saturating_mul(1000) / 1024,
    };
    u32::try_from(milli).unwrap_or(u32::MAX)
}

impl Rank {
    /// Returns everything that the rank pays for: GPUs, CPUs and memory.
    pub fn charged_grants(&self) -> impl Iterator<Item = &DeviceGrant> {
        self.devices.iter().chain(&self.host_grants)
    }
}

impl State {
    /// Whether a run uses GPUs, or reserves CPUs or memory that have a price.
    pub fn is_charged(&self, spec: &WorkloadSpec) -> bool {
        let is_priced =
            |resource| reserved_milli(spec, resource) > 0 && self.host_price_micro(resource, 0) > 0;
        spec.gpu_milli() > 0 || HostResource::ALL.into_iter().any(is_priced)
    }

    /// Returns the hourly price of the CPUs and memory of all ranks, in millionths of the currency.
    pub fn host_cost_per_hour_micro(&self, spec: &WorkloadSpec, discount: u32) -> u128 {
        let cost = |resource| {
            u128::from(reserved_milli(spec, resource))
                * u128::from(self.host_price_micro(resource, discount))
                / 1000
        };
        HostResource::ALL.into_iter().map(cost).sum::<u128>() * u128::from(spec.nodes)
    }

    fn host_price_micro(&self, resource: HostResource, discount: u32) -> u64 {
        match self.policy.gpu_hour_price_micro.get(resource.sku()) {
            Some(price) if self.rules >= QUOTAS_LEVEL => discounted_micro(*price, discount),
            _ => 0,
        }
    }

    /// Applies the current prices to the CPUs and memory of an active run from `from_us`, and updates its budgets.
    pub(super) fn reprice_host_resources(&mut self, id: RunId, from_us: u64) {
        let Some(run) = self.runs.get(&id) else {
            return;
        };
        let discount = discount_percent(&self.policy, &self.tenants, &run.tenant, &run.spec);
        let prices =
            HostResource::ALL.map(|resource| (resource, self.host_price_micro(resource, discount)));
        let tenant = run.tenant.clone();
        let spec = run.spec.clone();

        let attempt = self
            .runs
            .get_mut(&id)
            .and_then(|run| run.attempts.last_mut());
        let Some(attempt) = attempt.filter(|attempt| !attempt.awaits_host) else {
            return;
        };
        let mut old_rate = 0;
        let mut new_rate = 0;
        for rank in attempt
            .members
            .iter_mut()
            .filter(|rank| rank.phase != RankPhase::Ended)
        {
            old_rate += rank.charge_rate();
            for (resource, price) in prices {
                let milli = reserved_milli(&spec, resource);
                match rank
                    .host_grants
                    .iter_mut()
                    .find(|grant| grant.model == resource.sku())
                {
                    Some(grant) if grant.price_now_micro() != price => {
                        grant.charge_from(attempt.placed_us, from_us, price);
                    }
                    None if price > 0 && milli > 0 => {
                        let mut grant = free_grant(resource, milli);
                        grant.charge_from(attempt.placed_us, from_us, price);
                        rank.host_grants.push(grant);
                    }
                    _ => {}
                }
            }
            new_rate += rank.charge_rate();
        }

        self.update_charge_rate(&tenant, &spec, from_us, old_rate, new_rate);
    }
}

fn free_grant(resource: HostResource, milli: u32) -> DeviceGrant {
    DeviceGrant {
        device: DeviceId(resource.sku().into()),
        index: 0,
        model: resource.sku().to_owned(),
        share_milli: milli,
        memory_mib: 0,
        simulated: false,
        price_per_gpu_hour_micro: 0,
        later_prices: Vec::new(),
    }
}
