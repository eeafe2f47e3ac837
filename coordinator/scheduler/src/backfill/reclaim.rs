//! Reserves devices for a run that is reclaiming quota from borrowers still within their minimum run time. Otherwise a
//! stream of new borrowers, each briefly exempt from preemption, could starve the run.
//!
//! Node order is not cached: only preemption candidates are scanned, and only during the minimum run time.

use super::holders::{Allocation, EndTime, UNKNOWN_US};
use super::offers::earliest_slot;
use super::reservations::{GRACE_US, Reservation, Reserver};
use crate::candidates::candidate_nodes;
use crate::fit::fits_empty;
use coordinator_core::nodes::Node;
use coordinator_core::placement::{Placement, RankPlacement};
use coordinator_core::runs::Run;
use platform_spec::{NodeName, RankDemand, RankKey, TenantName};
use std::collections::{BTreeMap, BTreeSet};

/// Start time, milli-GPUs that must be freed first, node name and device indices.
type ReclaimSlot<'a> = (u64, u64, &'a NodeName, Vec<usize>);

impl Reserver<'_> {
    /// Reserves the devices that can be freed soonest by preempting borrowers. `None` if not all ranks would fit.
    pub fn reserve_for_reclaim(
        &mut self,
        run: &Run,
        demand: &RankDemand,
        placed: &[Placement],
        reserved: &[Reservation],
        is_available: impl Fn(&NodeName) -> bool,
    ) -> Option<Reservation> {
        let state = self.state;
        let pool = run.spec.pool.as_ref()?;
        self.record_plan(placed, reserved);
        let tenants = state
            .preemptible_runs(pool)
            .into_iter()
            .flat_map(BTreeMap::keys);
        let borrowers: BTreeSet<&TenantName> = tenants
            .filter(|tenant| state.can_reclaim_from(run, demand, tenant))
            .collect();
        let can_preempt = |other: &Run| {
            let has_right = || {
                let right = state.preemption_reason_with(
                    (run, demand),
                    other,
                    self.now_us,
                    |_, _| 0,
                    |_, _| 0,
                );
                right.is_some()
            };
            if other.tenant == run.tenant {
                return other.spec.effective_priority() < run.spec.effective_priority()
                    && has_right();
            }
            if state.borrows_host_resources(&other.spec, pool) {
                return has_right();
            }
            // Checking the tenant is enough, unless GPU model quotas make only some of its runs reclaimable.
            borrowers.contains(&other.tenant)
                && other.can_be_preempted()
                && !state.is_protected_by_reservation(other, run, self.now_us)
                && (demand.only_model.is_none() || has_right())
        };
        let is_borrower = |tenant: &TenantName| borrowers.contains(tenant);
        let mut slots: Vec<ReclaimSlot<'_>> = candidate_nodes(state, pool, demand, is_borrower)
            .into_iter()
            .filter(|name| is_available(name))
            .filter_map(|name| self.reclaim_slot(run, demand, name, &can_preempt))
            .collect();
        slots.sort_unstable();
        let ranks = run.spec.nodes as usize;
        if ranks == 0 || slots.len() < ranks {
            return None;
        }
        slots.truncate(ranks);
        let (start_us, ..) = *slots.last()?;
        (start_us != UNKNOWN_US).then(|| Reservation {
            run: run.id,
            guaranteed: true,
            model: demand.only_model.clone(),
            start_us: Some(start_us),
            backfill_until_us: start_us,
            ranks: slots
                .into_iter()
                .filter_map(|(_, _, name, devices)| {
                    let described = &state.nodes().get(name)?.description.devices;
                    let id = |position: usize| described[position].id.clone();
                    Some(RankPlacement {
                        node: name.clone(),
                        devices: devices.into_iter().map(id).collect(),
                    })
                })
                .collect(),
        })
    }

    fn reclaim_slot<'n>(
        &self,
        run: &Run,
        demand: &RankDemand,
        name: &'n NodeName,
        can_preempt: &dyn Fn(&Run) -> bool,
    ) -> Option<ReclaimSlot<'n>> {
        let node = &*self
            .state
            .node_as_seen_by(self.state.nodes().get(name)?, run, self.now_us)?;
        if run.spec.pool.as_ref() != Some(&node.description.pool)
            || !node.is_ready()
            || fits_empty(node, demand).is_err()
        {
            return None;
        }
        let mut allocations: Vec<Allocation> = node
            .members
            .iter()
            .filter_map(|key| self.allocation_until_preempted(node, *key, run, can_preempt))
            .collect();
        allocations.extend(self.planned.get(name).into_iter().flatten().cloned());
        let slot = earliest_slot(node, demand, &allocations, self.now_us)?;
        let start_us = slot.start_us(self.now_us);
        Some((start_us, slot.blocking_milli, name, slot.devices))
    }

    /// Returns a rank's allocation, with its end time brought forward if the rank can be preempted.
    fn allocation_until_preempted(
        &self,
        node: &Node,
        key: RankKey,
        preemptor: &Run,
        can_preempt: &dyn Fn(&Run) -> bool,
    ) -> Option<Allocation> {
        let mut allocation = Allocation::of(self.state, node, key)?;
        let held_by = self.state.runs().get(&key.run)?;
        if can_preempt(held_by) {
            let from_us = self
                .state
                .exempt_until_us(held_by, preemptor)
                .max(self.now_us);
            let ends_us = allocation.end.moment(self.now_us).at_us(self.now_us);
            allocation.end = EndTime::At(ends_us.min(from_us.saturating_add(GRACE_US)));
        }
        Some(allocation)
    }
}
