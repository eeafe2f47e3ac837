//! What is held or promised in a pool, shared by all preemptors of one plan.

use super::amounts::Amounts;
use super::occupancy::Occupancy;
use coordinator_admission::quotas::{self, MostLent};
use coordinator_core::nodes::Node;
use coordinator_core::placement::MemberPlacement;
use coordinator_core::runs::Run;
use coordinator_core::state::State;
use platform_spec::{MemberDemand, MemberKey, NodeName, PoolName, RunId, TenantName};
use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

/// Who holds what of a pool, and what is claimed of it so far.
pub(super) struct Holders<'a> {
    /// Brought up to date by the first claim that has anybody to take from.
    pub(super) occupancy: RefCell<Occupancy>,
    /// Tenants with runs that may be stopped, and that may hold more than is guaranteed to them.
    pub(crate) borrowers: Vec<&'a TenantName>,
    /// What will be used once those who are stopping have gone.
    pub(super) claimed: Amounts,
    /// What the plan lets be given back.
    pub(super) given: Amounts,
    pub(super) nodes_taken: BTreeSet<NodeName>,
    /// Nodes with devices that are kept, and for which run.
    pub(super) kept: BTreeMap<&'a NodeName, RunId>,
    /// Runs that give way to claims before.
    pub(super) stopped: BTreeSet<RunId>,
    /// What those will have of each node who await others' end.
    pub(super) awaited: BTreeMap<&'a NodeName, Vec<AwaitedMember<'a>>>,
    /// Who has most of what is lent, once nobody has anything to claim by guarantee or priority: only then
    /// is anybody stopped for the sake of sharing.
    pub(super) shared: Option<MostLent<'a>>,
    /// Claims to a part of it that ended in vain.
    pub(super) vain_shares: usize,
}

/// A run that awaits others' end, and one member of it as it will be then.
type AwaitedMember<'a> = (&'a Run, &'a MemberDemand, &'a MemberPlacement);

impl<'a> Holders<'a> {
    pub(super) fn of(state: &'a State, pool: &PoolName, occupancy: Occupancy) -> Self {
        let tenants = state.tenants();
        // Most tenants are teams within their quota, from which no other tenant takes anything.
        let is_within_quota = |tenant: &TenantName| {
            let line = quotas::line(tenants, tenant, pool);
            line.is_some_and(|line| state.used_milli(tenant, pool) <= line.quota_milli)
                && tenants.below(Some(tenant)).next().is_none()
                && !tenants.is_metered_by_model(pool)
        };
        let stoppable = state.stoppable(pool).into_iter().flat_map(BTreeMap::keys);
        Self {
            occupancy: occupancy.into(),
            borrowers: stoppable.filter(|name| !is_within_quota(name)).collect(),
            claimed: Amounts::default(),
            given: Amounts::default(),
            nodes_taken: BTreeSet::new(),
            kept: BTreeMap::new(),
            stopped: BTreeSet::new(),
            awaited: BTreeMap::new(),
            shared: None,
            vain_shares: 0,
        }
    }

    /// Whether a node is neither taken by a claim before nor kept for another run.
    pub(super) fn is_open_to(&self, run: &Run, node: &NodeName) -> bool {
        let kept_for = self.kept.get(node);
        !self.nodes_taken.contains(node) && kept_for.is_none_or(|kept_for| *kept_for == run.id)
    }

    /// A node as it is for who claims now: with what is awaited there by others.
    pub(crate) fn seen<'n>(&self, node: &'n Node) -> Cow<'n, Node> {
        let Some(awaited) = self.awaited.get(&node.description.name) else {
            return Cow::Borrowed(node);
        };
        let mut seen = node.clone();
        for (run, demand, member) in awaited {
            let key = MemberKey {
                run: run.id,
                attempt: run.next_attempt(),
                member: 0,
            };
            seen.cpu_reserved_milli += demand.cpu_milli;
            seen.memory_reserved_mib += demand.memory_mib;
            let devices = node.description.devices.iter().zip(&mut seen.devices);
            for (device, grants) in
                devices.filter(|(device, _)| member.devices.contains(&device.id))
            {
                grants.add(key, demand.grant_on(device.memory_mib));
            }
        }
        Cow::Owned(seen)
    }
}
