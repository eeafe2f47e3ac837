//! Finds what keeps a run within its quota off the nodes that are closest to fitting it, apart from the runs that it
//! may preempt: replicas that could move, and runs that stay until they end.

use super::amounts::TenantTotals;
use crate::candidates::make_room;
use crate::fit::fits_empty;
use coordinator_core::nodes::Node;
use coordinator_core::runs::{Run, StopReason};
use coordinator_core::state::State;
use platform_spec::RankDemand;

/// The runs that must leave a node for one rank to fit.
pub struct Obstacles<'a> {
    pub node: &'a Node,
    /// Runs that are stopping or may be preempted.
    pub leaving: Vec<&'a Run>,
    pub movable: Vec<&'a Run>,
    pub fixed: Vec<&'a Run>,
}

pub struct ObstacleSearch<'a> {
    pub state: &'a State,
    pub run: &'a Run,
    pub demand: &'a RankDemand,
    pub is_movable: &'a dyn Fn(&Run) -> bool,
    pub now_us: u64,
}

/// Returns a queued run's demands, one for each GPU model, for which it lacks nothing but room.
pub fn guaranteed_demands(state: &State, run: &Run) -> Vec<RankDemand> {
    let is_limited = state.is_budget_blocked(&run.tenant, &run.spec)
        || run
            .spec
            .pool
            .as_ref()
            .is_none_or(|pool| state.exceeded_usage_limit(run, pool).is_some());

    let mut demands = state.demand_variants(&run.spec);
    demands.retain(|demand| !is_limited && state.is_within_quota(run, demand, |_, _| 0));
    demands
}

impl<'a> ObstacleSearch<'a> {
    /// Returns the obstacles on each node that could ever fit a rank, the easiest node first.
    pub fn rank(&self, nodes: impl Iterator<Item = &'a Node>) -> Vec<Obstacles<'a>> {
        let mut all: Vec<_> = nodes.filter_map(|node| self.on_node(node, &[])).collect();
        all.sort_by_key(|obstacles| {
            (
                obstacles.fixed.len(),
                obstacles.movable.len(),
                obstacles.leaving.len(),
            )
        });
        all
    }

    /// Returns the obstacles for all ranks on the first nodes of `ranked`. A borrower gives its GPUs back only once,
    /// so they can be more than on each node alone.
    pub fn for_all_ranks(&self, ranked: &[Obstacles<'a>]) -> Option<Vec<Obstacles<'a>>> {
        let mut chosen = Vec::new();
        let mut preempted: Vec<&Run> = Vec::new();
        for alone in ranked.get(..self.run.spec.nodes as usize)? {
            let obstacles = self.on_node(alone.node, &preempted)?;
            for run in &obstacles.leaving {
                if run.stop_reason().is_none() && !contains(&preempted, run) {
                    preempted.push(run);
                }
            }
            chosen.push(obstacles);
        }
        Some(chosen)
    }

    fn on_node(&self, node: &'a Node, preempted: &[&Run]) -> Option<Obstacles<'a>> {
        if !node.is_ready() || self.run.spec.pool.as_ref() != Some(&node.description.pool) {
            return None;
        }
        let view = self.state.node_as_seen_by(node, self.run, self.now_us)?;
        fits_empty(&view, self.demand).ok()?;

        let mut freed = TenantTotals::default();
        preempted
            .iter()
            .for_each(|run| freed.count_victim(self.state, run, true));

        // The last run that a borrower loses may be larger than what it still borrows, so the largest comes last.
        let mut runs: Vec<&Run> = node
            .members
            .iter()
            .filter_map(|key| self.state.runs().get(&key.run))
            .collect();
        runs.sort_by_key(|run| run.held_milli());
        let (mut leaving, mut movable, mut fixed) = (Vec::new(), Vec::new(), Vec::new());
        for run in runs {
            if run.stop_reason().is_some() || contains(preempted, run) {
                leaving.push(run);
            } else if self.may_preempt(run, &freed) {
                freed.count_victim(self.state, run, true);
                leaving.push(run);
            } else if (self.is_movable)(run) {
                movable.push(run);
            } else {
                fixed.push(run);
            }
        }

        let mut needed = Vec::new();
        let candidates = leaving.iter().chain(&movable).chain(&fixed).copied();
        if !make_room(&view, self.demand, &mut needed, candidates) {
            return None;
        }
        for group in [&mut leaving, &mut movable, &mut fixed] {
            group.retain(|run| contains(&needed, run));
        }
        Some(Obstacles {
            node,
            leaving,
            movable,
            fixed,
        })
    }

    fn may_preempt(&self, victim: &Run, freed: &TenantTotals) -> bool {
        let reason = self.state.preemption_reason_with(
            (self.run, self.demand),
            victim,
            self.now_us,
            |dimension, name| freed.on(dimension, name),
            |_, _| 0,
        );
        matches!(
            reason,
            Some(StopReason::Reclaimed { .. } | StopReason::Preempted { .. })
        )
    }
}

fn contains(runs: &[&Run], wanted: &Run) -> bool {
    runs.iter().any(|run| run.id == wanted.id)
}
