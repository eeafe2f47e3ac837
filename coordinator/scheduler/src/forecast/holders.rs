//! Finds the runs that block a waiting run, and their latest end times.

use coordinator_admission::quotas::{self, QuotaDimension, QuotaStatus, tenant_and_ancestors};
use coordinator_core::nodes::{Node, fits_now};
use coordinator_core::runs::{Rank, Run};
use coordinator_core::state::State;
use platform_spec::estimates::BlockingRun;
use platform_spec::{NodeName, RankDemand, TenantName};
use std::collections::BTreeSet;

/// Maximum blocking runs listed, earliest end first.
const MAX_HOLDERS: usize = 5;

/// Upper bound on when a run releases its devices. Sorts earliest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum EndBound {
    /// The run is in its stop grace period.
    Stopping,
    /// The run reaches its time limit at `at_us`.
    Latest {
        /// Deadline, in Unix microseconds.
        at_us: u64,
    },
    /// The run has not started, so its time limit is not counting yet.
    AfterStart {
        limit_us: u64,
    },
    NoLimit,
}

/// The resource that a waiting run is blocked on.
enum Bottleneck<'a> {
    /// Devices that the run could use, whichever tenant holds them.
    Devices,
    /// The GPU quota or hard GPU limit of this tenant and its descendants, optionally for one GPU model.
    Quota(&'a TenantName, Option<&'a str>),
}

/// Returns the first few runs that block `run`, and the number omitted.
pub fn of(state: &State, run: &Run) -> (Vec<BlockingRun>, u64) {
    let pool = run.spec.pool.as_ref();
    if let Some(limit) = pool.and_then(|pool| state.exceeded_usage_limit(run, pool)) {
        let holders = state
            .active_runs()
            .filter(|holder| state.counts_towards(holder, &limit));
        return earliest(
            holders
                .map(|holder| (end_bound(holder), holder.held_milli(), holder))
                .collect(),
        );
    }

    // In a provisioned pool, even a run without GPUs takes a whole node.
    let needs_nodes = pool.is_some_and(|pool| state.provisioning(pool).is_some());
    let Some(pool) = pool.filter(|_| needs_nodes || run.spec.gpu_milli() > 0) else {
        return (Vec::new(), 0);
    };
    let variants = state.demand_variants(&run.spec);
    // If quotas allow the run on any GPU model, it is waiting for devices rather than for quota.
    let mut limits = variants.iter().map(|variant| {
        state
            .dimensions(pool, variant)
            .find_map(|dimension| Some((limiting_tenant(state, run, dimension)?, dimension)))
    });
    let first = limits.next().flatten();
    let limit = first.filter(|_| limits.all(|limit| limit.is_some()));
    let bottleneck = limit
        .as_ref()
        .map_or(Bottleneck::Devices, |(tenant, dimension)| {
            Bottleneck::Quota(tenant, dimension.model)
        });
    let demand = state.policy().demand(&run.spec);
    // Where enough GPUs are idle, it is CPUs or memory that the run lacks.
    let short_of_host: BTreeSet<&NodeName> = state
        .nodes_with_idle(pool, demand.gpu_milli())
        .filter(|node| limit.is_none() && !needs_nodes && lacks_only_host_resources(node, &demand))
        .map(|node| &node.description.name)
        .collect();
    let holds_host = |rank: &Rank| {
        (rank.cpu_milli > 0 || rank.memory_mib > 0) && short_of_host.contains(&rank.node)
    };

    let holders: Vec<_> = state
        .active_runs()
        .filter(|holder| holder.last_pool() == Some(pool))
        .filter(|holder| match bottleneck {
            Bottleneck::Devices => true,
            Bottleneck::Quota(tenant, _) => tenant_and_ancestors(state.tenants(), &holder.tenant)
                .any(|ancestor| ancestor.name == *tenant),
        })
        .filter_map(|holder| {
            let held_milli: u64 = holder
                .live_ranks()
                .flat_map(|member| &member.devices)
                .filter(|grant| match bottleneck {
                    Bottleneck::Quota(_, model) => model.is_none_or(|model| grant.model == model),
                    Bottleneck::Devices => demand.accepts(&grant.model),
                })
                .map(|grant| u64::from(grant.share_milli))
                .sum();
            let holds_gpus = held_milli > 0
                && holder
                    .live_ranks()
                    .any(|rank| !short_of_host.contains(&rank.node));
            (holds_gpus || holder.live_ranks().any(holds_host) || needs_nodes && limit.is_none())
                .then(|| (end_bound(holder), held_milli, holder))
        })
        .collect();
    earliest(holders)
}

/// Lists the runs that end first, given with their milli-GPUs, and counts the others.
fn earliest(mut holders: Vec<(EndBound, u64, &Run)>) -> (Vec<BlockingRun>, u64) {
    holders.sort_by_key(|&(until, held_milli, holder)| {
        (until, std::cmp::Reverse(held_milli), holder.id)
    });
    let more = holders.len().saturating_sub(MAX_HOLDERS);
    let first = holders.into_iter().take(MAX_HOLDERS);
    let first = first.map(|(until, held_milli, holder)| BlockingRun {
        run: holder.id.to_string(),
        tenant: holder.tenant.to_string(),
        held_milli,
        stopping: until == EndBound::Stopping,
        until_us: match until {
            EndBound::Latest { at_us } => Some(at_us),
            _ => None,
        },
        limit_us: match until {
            EndBound::AfterStart { limit_us } => Some(limit_us),
            _ => None,
        },
    });
    (first.collect(), more as u64)
}

fn lacks_only_host_resources(node: &Node, demand: &RankDemand) -> bool {
    let gpus_only = || RankDemand {
        cpu_milli: 0,
        memory_mib: 0,
        ..demand.clone()
    };
    fits_now(node, demand).is_err() && fits_now(node, &gpus_only()).is_ok()
}

/// Returns the latest time at which an active run releases its devices.
pub fn end_bound(run: &Run) -> EndBound {
    let Some(attempt) = run.last_attempt() else {
        return EndBound::NoLimit;
    };
    if attempt.stopping.is_some() {
        return EndBound::Stopping;
    }
    match (run.time_limit_ms(), attempt.started_us) {
        (None, _) => EndBound::NoLimit,
        (Some(limit_ms), None) => EndBound::AfterStart {
            limit_us: limit_ms.saturating_mul(1000),
        },
        (Some(limit_ms), Some(started_us)) => EndBound::Latest {
            at_us: started_us.saturating_add(limit_ms.saturating_mul(1000)),
        },
    }
}

/// Returns the tenant whose GPU quota or hard GPU limit blocks the run, if any.
fn limiting_tenant(state: &State, run: &Run, dimension: QuotaDimension<'_>) -> Option<TenantName> {
    let requested = run.spec.gpu_milli();
    let used = |name: &TenantName| state.used_on(name, dimension);
    match quotas::quota_status(state.tenants(), dimension, &run.tenant, requested, used) {
        QuotaStatus::Guaranteed => None,
        QuotaStatus::OverLimit { tenant, .. } => Some(tenant),
        QuotaStatus::Borrows { .. } => {
            let reserved = quotas::withheld_milli(state.tenants(), dimension, &run.tenant, used);
            let is_all_reserved =
                reserved > 0 && requested.saturating_add(reserved) > state.idle_on(dimension);
            (!run.spec.preemptible || is_all_reserved)
                .then(|| quotas::nearest_quota(state.tenants(), &run.tenant, dimension))
                .flatten()
                .map(|(owner, _)| owner.name.clone())
        }
    }
}
