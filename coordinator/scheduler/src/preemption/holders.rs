//! What is held or promised in a pool, shared by all preemptors of one plan.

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

/// Who holds what of a pool, and what is claimed of it so far.
pub(super) struct PreemptionContext<'a> {
    /// Brought up to date by the first claim that has anybody to take from.
    pub(super) occupancy: RefCell<Occupancy>,
    /// Tenants with runs that may be stopped, and that may hold more than is guaranteed to them.
    pub(crate) borrowers: Vec<&'a TenantName>,
    /// What will be used once those who are stopping have gone.
    pub(super) promised: TenantTotals,
    /// What the plan lets be given back.
    pub(super) freed: TenantTotals,
    pub(super) nodes_taken: BTreeSet<NodeName>,
    /// Nodes with devices that are kept, and for which run.
    pub(super) reserved: BTreeMap<&'a NodeName, RunId>,
    /// Runs that give way to claims before.
    pub(super) stopped: BTreeSet<RunId>,
    /// What those will have of each node who await others' end.
    pub(super) nominated: BTreeMap<&'a NodeName, Vec<NominatedRank<'a>>>,
    /// Who has most of what is lent, once nobody has anything to claim by guarantee or priority: only then
    /// is anybody stopped for the sake of sharing.
    pub(super) fair_share: Option<MaxBorrowed<'a>>,
    /// Claims to a part of it that ended in vain.
    pub(super) failed_searches: usize,
}

/// A run that awaits others' end, and one member of it as it will be then.
type NominatedRank<'a> = (&'a Run, &'a RankDemand, &'a RankPlacement);

impl<'a> PreemptionContext<'a> {
    pub(super) fn of(state: &'a State, pool: &PoolName, occupancy: Occupancy) -> Self {
        let tenants = state.tenants();
        // Most tenants are teams within their quota, from which no other tenant takes anything.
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
        }
    }

    /// Whether a node is neither taken by a claim before nor kept for another run.
    pub(super) fn is_open_to(&self, run: &Run, node: &NodeName) -> bool {
        let owner = self.reserved.get(node);
        !self.nodes_taken.contains(node) && owner.is_none_or(|owner| *owner == run.id)
    }

    /// A node as it is for who claims now: with what is awaited there by others.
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
