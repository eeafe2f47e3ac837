//! Defragmentation: moves small runs to idle devices on other nodes so that a larger run fits.
//!
//! A busy pool can have enough idle devices for a run but no single node with enough. A moved run is stopped and
//! requeued like a preempted one, and the next plan restarts it. Moves are therefore limited to time-sharing pools, and
//! to runs that have a checkpoint or allow restarts. Provisioned pools have no shared nodes, and so no fragmentation.

use crate::candidates::make_room;
use crate::fit::fits_empty;
use crate::placement::{Gang, Inventory, Placer};
use crate::plan::keep_earliest;
use coordinator_admission::quotas::{self, QuotaStatus, tenant_and_ancestors};
use coordinator_admission::runs::total_memory_caps;
use coordinator_core::nodes::Node;
use coordinator_core::placement::{Preemption, RankPlacement};
use coordinator_core::runs::{Run, StopReason};
use coordinator_core::state::State;
use platform_spec::{NodeName, PoolName, RankDemand, TenantName};
use std::borrow::Cow;
use std::cmp::Reverse;

/// Maximum milli-GPUs moved to make room for one run. Moving more would lose more work than an earlier start gains.
const MAX_MOVED_MILLI: u64 = 8_000;
/// Maximum extra nodes examined per waiting run. The emptiest are tried first, since fuller nodes rarely do better.
const MAX_NODES: usize = 64;

/// Returns whether a plan may move runs in this pool. New moves wait for earlier moves, which could target the same
/// devices, and for runs that are stopping without being preempted, which may free enough devices.
pub fn is_allowed(state: &State, pool: &PoolName) -> bool {
    let blocks_moves = |run: &Run| {
        let is_moving = matches!(run.stop_reason(), Some(StopReason::Moved { .. }));
        run.last_pool() == Some(pool) && (is_moving || state.is_stopping_without_preemptor(run))
    };
    state.shares_time_across_tenants(pool)
        && state.replica_move(pool).is_none()
        && state.provisioning(pool).is_none()
        && !state.tenants().has_model_quotas(pool)
        && !state.stopping_runs().any(blocks_moves)
}

/// Searches for runs to move to other nodes, to make room for a run that is blocked only by capacity.
pub struct MoveSearch<'a> {
    pub state: &'a State,
    pub pool: &'a PoolName,
    pub run: &'a Run,
    pub demand: &'a RankDemand,
    pub now_us: u64,
    /// Earliest time at which a run that is exempt from preemption becomes movable.
    pub replan_at_us: Option<u64>,
}

impl<'a> MoveSearch<'a> {
    /// Returns moves that let the run fit. Leaves `inventory`, the plan's remaining capacity, unchanged.
    pub fn moves(&mut self, inventory: &mut Inventory) -> Option<Vec<Preemption>> {
        if self.state.idle_milli(self.pool) < self.run.spec.gpu_milli() || self.is_capped(self.run)
        {
            return None;
        }
        let ranks = self.run.spec.nodes as usize;
        let emptiest = self.state.nodes_with_idle(self.pool, 1);
        let nodes = emptiest.take(ranks + MAX_NODES);
        let nodes: Vec<&Node> = nodes
            .filter(|node| inventory.contains(&node.description.name))
            .collect();
        if ranks == 1 {
            return nodes.into_iter().find_map(|node| {
                let movers = self.movers_on(node)?;
                self.simulate(movers, inventory)
            });
        }
        let cleared = nodes.into_iter().filter_map(|node| self.movers_on(node));
        let mut nodes: Vec<Vec<&Run>> = cleared.collect();
        nodes.sort_by_key(|movers| moved_milli(movers));
        self.simulate(nodes.get(..ranks)?.concat(), inventory)
    }

    /// Returns the runs that must leave `node` for one rank to fit, smallest first.
    fn movers_on(&mut self, node: &Node) -> Option<Vec<&'a Run>> {
        let node =
            &*self
                .state
                .node_as_seen_by_preemptor(Cow::Borrowed(node), self.run, self.now_us)?;
        fits_empty(node, self.demand).ok()?;
        let runs = self.state.runs();
        let holders = node.members.iter().filter_map(|key| runs.get(&key.run));
        let mut movable: Vec<&Run> = holders.filter(|run| self.may_move(run)).collect();
        movable.sort_by_key(|run| (run.held_milli(), run.unsaved_work(self.now_us)));
        let mut movers = Vec::new();
        make_room(node, self.demand, &mut movers, movable).then_some(movers)
    }

    fn may_move(&mut self, run: &Run) -> bool {
        if !self.state.may_move_for(self.run, run)
            || self
                .state
                .is_protected_by_reservation(run, self.run, self.now_us)
            || self.is_capped(run)
        {
            return false;
        }
        let from_us = self.state.exempt_until_us(run, self.run);
        if from_us > self.now_us {
            keep_earliest(&mut self.replan_at_us, from_us);
        }
        from_us <= self.now_us
    }

    /// Returns whether a GPU memory cap on the run's ML model could block the run despite free capacity.
    fn is_capped(&self, run: &Run) -> bool {
        let mut caps = total_memory_caps(self.state.policy(), &run.spec);
        caps.next().is_some()
    }

    /// Returns whether quotas and budgets will let the moved run (`mover`) restart once the waiting run has started.
    fn can_restart(&self, mover: &Run) -> bool {
        let (state, tenants) = (self.state, self.state.tenants());
        let share = |run: &Run, name: &TenantName| {
            let mut branch = tenant_and_ancestors(tenants, &run.tenant);
            u64::from(branch.any(|tenant| tenant.name == *name)) * run.spec.gpu_milli()
        };
        let used = |name: &TenantName| {
            let total = state.used_milli(name, self.pool) + share(self.run, name);
            total.saturating_sub(share(mover, name))
        };
        let requested = mover.spec.gpu_milli();
        !state.is_budget_blocked(&mover.tenant, &mover.spec)
            && match quotas::quota_status(tenants, self.pool, &mover.tenant, requested, used) {
                QuotaStatus::Guaranteed => true,
                QuotaStatus::Borrows { .. } => !tenants.has_lend_limits(self.pool),
                QuotaStatus::OverLimit { .. } => false,
            }
    }

    /// Simulates stopping the runs in `movers`, placing the waiting run and placing them again, then rolls back.
    fn simulate(
        &self,
        mut movers: Vec<&'a Run>,
        inventory: &mut Inventory,
    ) -> Option<Vec<Preemption>> {
        if movers.is_empty() || moved_milli(&movers) > MAX_MOVED_MILLI {
            return None;
        }
        movers.sort_by_key(|run| (Reverse(run.held_milli()), run.id));
        let ranks = || movers.iter().flat_map(|run| run.live_ranks());
        ranks().for_each(|rank| inventory.release(rank));
        let mut taken: Vec<(RankDemand, Vec<RankPlacement>)> = Vec::new();
        for run in std::iter::once(&self.run).chain(&movers) {
            let demand = self.state.demand_in(self.pool, &run.spec);
            match Placer::new(self.state, self.now_us).take(
                inventory,
                run,
                &demand,
                Gang::of(run, &[]),
            ) {
                Some(placed) => taken.push((demand, placed)),
                None => break,
            }
        }
        for (demand, placed) in &taken {
            inventory.deallocate(demand, placed);
        }
        ranks().for_each(|rank| inventory.undo_release(rank));
        if taken.len() <= movers.len() || !movers.iter().all(|run| self.can_restart(run)) {
            return None;
        }
        let is_used = |node: &NodeName| taken[0].1.iter().any(|rank| rank.node == *node);
        if !ranks().all(|rank| is_used(&rank.node)) {
            return None;
        }
        let is_vacated = |node: &NodeName| ranks().any(|rank| rank.node == *node);
        let moves = movers.iter().zip(&taken[1..]).map(|(run, (_, placed))| {
            // Never move a run to a node that another run is leaving: `apply` requires it to fit there already.
            let to = Some(&placed.first()?.node).filter(|node| !is_vacated(node))?;
            Some(Preemption {
                run: run.id,
                attempt: run.last_attempt()?.number,
                claimant: self.run.id,
                moves_to: Some(to.clone()),
            })
        });
        moves.collect()
    }
}

fn moved_milli(movers: &[&Run]) -> u64 {
    movers.iter().map(|run| run.held_milli()).sum()
}
