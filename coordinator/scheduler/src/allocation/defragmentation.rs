//! Moves small runs to idle devices elsewhere, so that a larger one fits where they ran.
//!
//! A busy pool can have enough idle devices for a run and no node with enough of them. A run that moves is stopped and
//! queued like one that gives way, and the next plan starts it again. So only pools that share time move anything, and
//! only runs that have saved a checkpoint or allow a restart.

use crate::candidates::make_room;
use crate::fit::fits_empty;
use crate::placement::{Gang, Inventory};
use crate::plan::keep_earliest;
use coordinator_admission::quotas::{self, QuotaStatus, tenant_and_ancestors};
use coordinator_admission::runs::total_memory_caps;
use coordinator_core::nodes::Node;
use coordinator_core::placement::{Preemption, RankPlacement};
use coordinator_core::runs::{Run, StopReason};
use coordinator_core::state::State;
use platform_spec::{NodeName, PoolName, RankDemand, TenantName};
use std::cmp::Reverse;

/// Thousandths of devices that move for one run at most: more would lose more work than the start gains.
const MAX_MOVED_MILLI: u64 = 8_000;
/// Nodes that are looked at for one run, the emptiest first: what these cannot give, fuller ones rarely can.
const MAX_NODES: usize = 64;

/// Whether a plan may move runs in this pool. While runs are moving no others do: both would count on the same devices. Nor
/// while a run leaves for nobody: its devices may be all that is needed.
pub fn is_allowed(state: &State, pool: &PoolName) -> bool {
    let blocks_moves = |run: &Run| {
        let is_moving = matches!(run.stop_reason(), Some(StopReason::Moved { .. }));
        run.last_pool() == Some(pool) && (is_moving || state.is_stopping_without_preemptor(run))
    };
    state.shares_time_across_tenants(pool)
        && !state.tenants().has_model_quotas(pool)
        && !state.stopping_runs().any(blocks_moves)
}

/// A waiting run that may start, and has found no room.
pub struct MoveSearch<'a> {
    pub state: &'a State,
    pub pool: &'a PoolName,
    pub run: &'a Run,
    pub demand: &'a RankDemand,
    pub now_us: u64,
    /// The earliest time at which a run that was too young to move is old enough.
    pub replan_at_us: Option<u64>,
}

impl<'a> MoveSearch<'a> {
    /// The moves after which it fits. `room` is what the plan has left free, and is the same afterwards.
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

    /// The runs that have to leave a node so that a member fits, the smallest first.
    fn movers_on(&mut self, node: &Node) -> Option<Vec<&'a Run>> {
        fits_empty(node, self.demand).ok()?;
        let runs = self.state.runs();
        let holders = node.members.iter().filter_map(|key| runs.get(&key.run));
        let mut movable: Vec<&Run> = holders.filter(|run| self.may_move(run)).collect();
        movable.sort_by_key(|run| (run.held_milli(), run.unsaved_work(self.now_us)));
        let mut movers = Vec::new();
        make_room(node, self.demand, &mut movers, movable).then_some(movers)
    }

    fn may_move(&mut self, run: &Run) -> bool {
        if !self.state.may_move_for(self.run, run) || self.is_capped(run) {
            return false;
        }
        let from_us = self.state.exempt_until_us(run);
        if from_us > self.now_us {
            keep_earliest(&mut self.replan_at_us, from_us);
        }
        from_us <= self.now_us
    }

    /// Whether a cap on the GPU memory of a model may keep a run from starting where it has room.
    fn is_capped(&self, run: &Run) -> bool {
        let mut caps = total_memory_caps(self.state.policy(), &run.spec);
        caps.next().is_some()
    }

    /// Whether quotas and budgets will let a run start again beside the one that it moves for.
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

    /// Places the run without these, then each of these, as later plans will, and undoes all of it.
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
            let demand = self.state.policy().demand(&run.spec);
            match inventory.take(&demand, Gang::of(run, &[])) {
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
            // `apply` checks that the run fits there as things are.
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
