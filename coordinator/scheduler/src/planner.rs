//! Plans, and keeps between plans what it derived of the nodes, so that a plan costs what has changed
//! and not what there is.
//!
//! What is kept cannot lie. It is the free capacity of each pool, taken from one state at one log index,
//! and a state is the same wherever it stands at that index (I11). Before each plan the nodes that an
//! entry has changed since are read again, and so is every node on which the plan before tried
//! something, for a proposal is not yet fact. Who holds what and until when ([`crate::backfill`], [`crate::preemption`]) is
//! of the state alone, and read again where something changed once it is asked for. Choices do not depend on what was kept for how long: a
//! property test holds a kept planner to what a new one proposes, plan by plan. And were it wrong all the
//! same, `apply` checks every item.

use crate::allocation::Pass;
use crate::backfill::Tenures;
use crate::placement::Inventory;
use crate::plan::Plan;
use crate::preemption::{self, Occupancy};
use coordinator_core::state::State;
use platform_spec::PoolName;
use std::collections::{BTreeMap, BTreeSet};

/// Plans on the successive states of one log. For the states of another, make another.
#[derive(Default)]
pub struct Planner {
    /// Log index of the state that was planned on last.
    index: u64,
    pools: BTreeMap<PoolName, Kept>,
}

/// What is kept of one pool.
struct Kept {
    room: Inventory,
    /// Who holds what of its nodes, and when they come free: it follows the state when it is asked.
    tenures: Tenures,
    /// Who may be stopped there: it follows the state when somebody claims.
    occupancy: Occupancy,
}

impl Kept {
    fn of(state: &State, pool: &PoolName) -> Self {
        Self {
            room: Inventory::of(state, pool),
            tenures: Tenures::new(pool),
            occupancy: Occupancy::default(),
        }
    }
}

/// The pools in which a plan places somebody, or whose first in line it places elsewhere.
fn pools_moved<'a>(state: &'a State, plan: &Plan) -> BTreeSet<&'a PoolName> {
    let mut pools = BTreeSet::new();
    for placement in &plan.placements {
        let run = state.runs().get(&placement.run);
        pools.extend(run.and_then(|run| run.spec.pool.as_ref()));
        let node = placement.members.first();
        let node = node.and_then(|member| state.nodes().get(&member.node));
        pools.extend(node.map(|node| &node.description.pool));
    }
    pools
}

impl Planner {
    /// Proposes devices for waiting runs, and which runs give way to them: the same as [`plan`].
    pub fn plan(&mut self, state: &State, now_us: u64) -> Plan {
        self.plan_counted(state, now_us).0
    }

    /// The plan, and how often it looked for room: its cost, which tests hold down.
    pub fn plan_counted(&mut self, state: &State, now_us: u64) -> (Plan, usize) {
        self.follow(state);
        let mut plan = Plan {
            again_at_us: state.next_release_us(),
            ..Plan::default()
        };
        let mut passes = self.begin(state, now_us);
        for (pool, tenants) in state.queues().pools() {
            if let Some((pass, _)) = passes.get_mut(pool) {
                pass.place_claimants(&mut plan);
                pass.place_waiting(tenants, &mut plan);
            }
        }
        for (_, pool, tenants) in state.queues().fallbacks() {
            if let Some((pass, _)) = passes.get_mut(pool) {
                pass.place_fallbacks(tenants, &mut plan);
            }
        }
        let moved = pools_moved(state, &plan);
        let mut looks = 0;
        for (pool, (mut pass, occupancy)) in passes {
            looks += pass.looks();
            // Who gives way is asked of what stands: the next plan sees what this one has placed.
            if !moved.contains(pool) {
                let before = plan.preemptions.len();
                let waiting = (pass.refused_first(), pass.awaiting());
                let beside = (pass.reservations(), occupancy);
                let is_owed = preemption::propose(state, pool, waiting, beside, now_us, &mut plan);
                if !is_owed {
                    pass.move_others(before, &mut plan);
                }
            }
            plan.reservations.extend_from_slice(pass.reservations());
        }
        (plan, looks)
    }

    /// A look at each pool in which a run that waits may start.
    fn begin<'a>(
        &'a mut self,
        state: &'a State,
        now_us: u64,
    ) -> BTreeMap<&'a PoolName, (Pass<'a>, &'a mut Occupancy)> {
        let first = state.queues().pools().map(|(pool, _)| pool);
        let later = state.queues().fallbacks().map(|(_, pool, _)| pool);
        let asked: BTreeSet<&PoolName> = first.chain(later).collect();
        for pool in &asked {
            if !self.pools.contains_key(*pool) {
                self.pools.insert((*pool).clone(), Kept::of(state, pool));
            }
        }
        self.pools
            .iter_mut()
            .filter(|(pool, _)| asked.contains(pool))
            .map(|(pool, kept)| {
                kept.room.begin_trial();
                let pass = Pass::new(state, pool, &mut kept.room, &mut kept.tenures, now_us);
                (pool, (pass, &mut kept.occupancy))
            })
            .collect()
    }

    /// Brings what is kept up to the state.
    fn follow(&mut self, state: &State) {
        if state.index() < self.index {
            // Not the log that was followed.
            self.pools.clear();
        }
        for Kept { room, .. } in self.pools.values_mut() {
            for name in room.end_trial() {
                if let Some(node) = state.nodes().get(&name) {
                    room.refresh_node(node);
                }
            }
            for node in state.nodes_changed_after(self.index) {
                room.refresh_node(node);
            }
        }
        self.index = state.index();
    }
}

/// Proposes devices for waiting runs, and which runs give way to them. Who plans often keeps a
/// [`Planner`], which proposes the same and does not read every node each time.
pub fn plan(state: &State, now_us: u64) -> Plan {
    Planner::default().plan(state, now_us)
}
