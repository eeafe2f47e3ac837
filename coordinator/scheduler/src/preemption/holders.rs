//! Tracks the preemptions planned so far in a pool, so that each search for runs to preempt sees the earlier ones.

use super::amounts::TenantTotals;
use super::occupancy::Occupancy;
use coordinator_admission::quotas::{self, MaxBorrowed};
use coordinator_core::nodes::Node;
use coordinator_core::placement::RankPlacement;
use coordinator_core::runs::Run;
use coordinator_core::state::State;
use platform_spec::{NodeName, PoolName, RankDemand, RankKey, RunId, TenantName};
use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

/// A pool's current allocations and the preemptions planned so far.
pub(super) struct PreemptionContext<'a> {
    /// Cache for choosing the runs to preempt. Refreshed by the first search that has potential victims.
    pub(super) occupancy: RefCell<Occupancy>,
    /// Tenants that have preemptible runs and may be over quota.
    pub(crate) borrowers: Vec<&'a TenantName>,
    /// Milli-GPUs per tenant that waiting runs will take once the runs preempted for them have exited.
    pub(super) promised: TenantTotals,
    /// Milli-GPUs per tenant held by the runs that this plan preempts.
    pub(super) freed: TenantTotals,
    pub(super) nodes_taken: BTreeSet<NodeName>,
    /// The runs that have reserved devices of each node.
    pub(super) reserved: BTreeMap<&'a NodeName, Vec<(RunId, &'a RankPlacement)>>,
    /// Victims already chosen in this plan.
    pub(super) stopped: BTreeSet<RunId>,
    /// Ranks that will start on each node once the runs preempted for them have exited.
    pub(super) nominated: BTreeMap<&'a NodeName, Vec<NominatedRank<'a>>>,
    /// The tenants that borrow the most GPUs. `None` except while searching for fair-share victims.
    pub(super) fair_share: Option<MaxBorrowed<'a>>,
    /// Number of fair-share searches that found no victims.
    pub(super) failed_searches: usize,
    /// The blocked run that was submitted first.
    pub(super) oldest: Option<RunId>,
}

type NominatedRank<'a> = (&'a Run, &'a RankDemand, &'a RankPlacement);

impl<'a> PreemptionContext<'a> {
    pub(super) fn of(state: &'a State, pool: &PoolName, occupancy: Occupancy) -> Self {
        let tenants = state.tenants();
        // Fast path: most tenants have no children and are within quota, so no other tenant can preempt them.
        let is_within_quota = |tenant: &TenantName| {
            let quota = quotas::quota_of(tenants, tenant, pool);
            quota.is_some_and(|quota| state.used_milli(tenant, pool) <= quota.quota_milli)
                && tenants.children(Some(tenant)).next().is_none()
                && !tenants.has_model_quotas(pool)
        };
        let stoppable = state
            .preemptible_runs(pool)
            .into_iter()
            .flat_map(BTreeMap::keys);
        Self {
            occupancy: occupancy.into(),
            borrowers: stoppable.filter(|name| !is_within_quota(name)).collect(),
            promised: TenantTotals::default(),
            freed: TenantTotals::default(),
            nodes_taken: BTreeSet::new(),
            reserved: BTreeMap::new(),
            stopped: BTreeSet::new(),
            nominated: BTreeMap::new(),
            fair_share: None,
            failed_searches: 0,
            oldest: None,
        }
    }

    /// Returns what is reserved on a node for other runs. Reservations do not hold against production.
    pub(super) fn reserved_against(&self, run: &Run, node: &NodeName) -> Vec<&'a RankPlacement> {
        let reserved = self
            .reserved
            .get(node)
            .filter(|_| !run.spec.has_first_call())
            .into_iter()
            .flatten();
        // A reservation holds only against those made after it.
        reserved
            .take_while(|(owner, _)| *owner != run.id)
            .map(|(_, rank)| *rank)
            .collect()
    }

    /// Returns the node as if the ranks that are waiting for preemptions on it were already allocated.
    pub(crate) fn with_nominations<'n>(&self, node: &'n Node) -> Cow<'n, Node> {
        let Some(nominated) = self.nominated.get(&node.description.name) else {
            return Cow::Borrowed(node);
        };
        let mut adjusted = node.clone();
        for (run, demand, rank) in nominated {
            let key = RankKey {
                run: run.id,
                attempt: run.next_attempt(),
                member: 0,
            };
            adjusted.cpu_reserved_milli += demand.cpu_milli;
            adjusted.memory_reserved_mib += demand.memory_mib;
            let devices = node.description.devices.iter().zip(&mut adjusted.devices);
            for (device, grants) in devices.filter(|(device, _)| rank.devices.contains(&device.id))
            {
                grants.add(key, demand.grant_on(device.memory_mib));
            }
        }
        Cow::Owned(adjusted)
    }
}
