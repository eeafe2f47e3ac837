//! Runs without GPUs borrow the CPUs and memory of GPU nodes. A run within its tenant's quota takes them back (I16).
//!
//! `--no-preempt` protects such runs only up to the tenant's share: with a quota of 2 of 8 GPUs, a quarter of the CPUs
//! and memory of the pool's GPU nodes. Otherwise one flag would keep every other tenant from its quota.

use crate::runs::{Rank, Run};
use crate::state::State;
use coordinator_admission::quotas::{self, QuotaDimension, QuotaStatus};
use platform_spec::{
    PoolName, QUOTAS_LEVEL, RankDemand, TenantName, WHOLE_DEVICE_MILLI, WorkloadSpec,
};

#[derive(Debug, Clone, Copy, Default)]
struct HostResources {
    cpu_milli: u64,
    memory_mib: u64,
}

impl HostResources {
    fn add(&mut self, cpu_milli: u64, memory_mib: u64) {
        self.cpu_milli = self.cpu_milli.saturating_add(cpu_milli);
        self.memory_mib = self.memory_mib.saturating_add(memory_mib);
    }
}

impl State {
    /// Whether a run reserves CPUs or memory, but no GPU, in a pool where GPUs are guaranteed.
    /// Replicas do not borrow: they are moved instead.
    pub fn borrows_host_resources(&self, spec: &WorkloadSpec, pool: &PoolName) -> bool {
        let has_gpus = spec.gpus > Some(0) || spec.gpu_share_milli.is_some();
        !has_gpus && spec.serving.is_none() && self.competes_for_host_resources(spec, pool)
    }

    /// Returns the preemptible runs that borrow CPUs or memory in a pool.
    pub fn host_borrowers<'a>(&'a self, pool: &'a PoolName) -> impl Iterator<Item = &'a Run> {
        let runs = self
            .derived
            .without_gpus
            .iter()
            .filter_map(|id| self.runs.get(id));
        runs.filter(move |run| {
            run.can_be_preempted()
                && run.last_pool() == Some(pool)
                && self.borrows_host_resources(&run.spec, pool)
        })
    }

    /// Whether a queued run may preempt other tenants' runs that borrow CPUs or memory.
    /// `promised_milli` gives the GPUs that a plan has set aside for each tenant.
    pub fn may_reclaim_host_resources(
        &self,
        run: &Run,
        demand: &RankDemand,
        promised_milli: impl Fn(QuotaDimension<'_>, &TenantName) -> u64,
    ) -> bool {
        run.spec
            .pool
            .as_ref()
            .is_some_and(|pool| self.competes_for_host_resources(&run.spec, pool))
            && self.is_within_quota(run, demand, promised_milli)
    }

    /// Whether a queued run needs GPUs, and its tenant's quotas in its first pool cover them.
    pub fn is_within_quota(
        &self,
        run: &Run,
        demand: &RankDemand,
        promised_milli: impl Fn(QuotaDimension<'_>, &TenantName) -> u64,
    ) -> bool {
        let Some(pool) = run.spec.pool.as_ref().filter(|_| demand.devices > 0) else {
            return false;
        };

        run.spec.has_first_call()
            || self.dimensions(pool, demand).all(|dimension| {
                let used = |name: &TenantName| {
                    self.used_on(name, dimension)
                        .saturating_add(promised_milli(dimension, name))
                };
                self.quota_status(&run.tenant, &run.spec, dimension, used)
                    == QuotaStatus::Guaranteed
            })
    }

    fn competes_for_host_resources(&self, spec: &WorkloadSpec, pool: &PoolName) -> bool {
        // On a provisioned node, every run reserves all CPUs.
        let reserves_some = spec.cpu_milli > Some(0)
            || spec.memory_mib > Some(0)
            || self.provisioning(pool).is_some();
        reserves_some
            && self.rules >= QUOTAS_LEVEL
            && (self.tenants.has_quotas(pool) || self.tenants.has_model_quotas(pool))
    }

    /// Returns a warning that states how far a non-preemptible run without GPUs is protected.
    pub(crate) fn host_share_warning(
        &self,
        tenant: &TenantName,
        spec: &WorkloadSpec,
    ) -> Option<String> {
        let (pool, (_, share)) = spec
            .pools()
            .find_map(|pool| Some((pool, self.protected_share(tenant, spec, pool)?)))?;
        Some(format!(
            "on the GPU nodes of pool {pool}, --no-preempt protects {} CPUs and {} MiB for all runs of {tenant} without \
             GPUs; if this run starts beyond that, it is preemptible",
            coordinator_admission::gpus(share.cpu_milli),
            share.memory_mib
        ))
    }

    /// Whether a non-preemptible run without GPUs would take its tenant beyond its share by starting on `ranks`.
    pub(super) fn exceeds_host_share(
        &self,
        tenant: &TenantName,
        spec: &WorkloadSpec,
        pool: &PoolName,
        ranks: &[Rank],
    ) -> bool {
        let Some((owner, share)) = self.protected_share(tenant, spec, pool) else {
            return false;
        };
        let is_on_gpu_node = |rank: &&Rank| {
            self.nodes
                .get(&rank.node)
                .is_some_and(|node| !node.devices.is_empty())
        };
        if !ranks.iter().any(|rank| is_on_gpu_node(&rank)) {
            return false;
        }

        let protected = self
            .derived
            .non_preemptible
            .iter()
            .filter_map(|id| self.runs.get(id))
            .filter(|run| {
                run.last_pool() == Some(pool) && self.borrows_host_resources(&run.spec, pool)
            })
            .filter(|run| self.is_in_subtree(&run.tenant, owner))
            .flat_map(Run::live_ranks);
        let mut used = HostResources::default();
        for rank in protected.chain(ranks).filter(is_on_gpu_node) {
            used.add(rank.cpu_milli, rank.memory_mib);
        }
        used.cpu_milli > share.cpu_milli || used.memory_mib > share.memory_mib
    }

    /// Returns the owner of the quota that `tenant` draws on, and its share. `None` if no share applies to this run.
    fn protected_share<'a>(
        &'a self,
        tenant: &'a TenantName,
        spec: &WorkloadSpec,
        pool: &PoolName,
    ) -> Option<(&'a TenantName, HostResources)> {
        if spec.preemptible || !self.borrows_host_resources(spec, pool) {
            return None;
        }
        let (owner, quota_milli) = match quotas::nearest_quota(&self.tenants, tenant, pool) {
            Some((owner, quota)) => (&owner.name, quota.quota_milli),
            None => (
                tenant,
                self.tenants.get(tenant)?.models_quota_milli(pool, None),
            ),
        };
        let others_have_quota = self.tenants.values().any(|other| {
            (other.quotas.contains_key(pool) || other.model_quotas.contains_key(pool))
                && other.name != *owner
        });

        let (mut total, mut gpu_milli) = (HostResources::default(), 0);
        for (node, count) in self
            .node_types()
            .get(pool)?
            .iter()
            .filter(|(node, _)| !node.devices.is_empty())
        {
            let count = u64::from(*count);
            total.add(
                node.cpu_milli.saturating_mul(count),
                node.memory_mib.saturating_mul(count),
            );
            gpu_milli += node.devices.len() as u64 * count * u64::from(WHOLE_DEVICE_MILLI);
        }
        let share = HostResources {
            cpu_milli: total
                .cpu_milli
                .saturating_mul(quota_milli)
                .checked_div(gpu_milli)?,
            memory_mib: total
                .memory_mib
                .saturating_mul(quota_milli)
                .checked_div(gpu_milli)?,
        };
        others_have_quota.then_some((owner, share))
    }
}
