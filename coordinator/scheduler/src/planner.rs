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
use crate::backfill::AvailabilityCache;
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
    pools: BTreeMap<PoolName, PoolCache>,
}

/// What is kept of one pool.
struct PoolCache {
    inventory: Inventory,
    /// Who holds what of its nodes, and when they come free: it follows the state when it is asked.
    availability: AvailabilityCache,
    /// Who may be stopped there: it follows the state when somebody claims.
    occupancy: Occupancy,
}

impl PoolCache {
    fn of(state: &State, pool: &PoolName) -> Self {
        Self {
            inventory: Inventory::of(state, pool),
            availability: AvailabilityCache::new(pool),
            occupancy: Occupancy::default(),
        }
    }
}

/// The pools in which a plan places somebody, or whose first in line it places elsewhere.
fn changed_pools<'a>(state: &'a State, plan: &Plan) -> BTreeSet<&'a PoolName> {
    let mut pools = BTreeSet::new();
    for placement in &plan.placements {
        let run = state.runs().get(&placement.run);
        pools.extend(run.and_then(|run| run.spec.pool.as_ref()));
        let node = placement.members.first();
        let node = node.and_then(|rank| state.nodes().get(&rank.node));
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
        self.refresh_caches(state);
        let mut plan = Plan {
            replan_at_us: state.next_release_us(),
            ..Plan::default()
        };
        let mut passes = self.begin_passes(state, now_us);
        for (pool, tenants) in state.queues().pools() {
            if let Some((pass, _)) = passes.get_mut(pool) {
                pass.place_preemptors(&mut plan);
                pass.place_waiting(tenants, &mut plan);
            }
        }
        for (_, pool, tenants) in state.queues().fallbacks() {
            if let Some((pass, _)) = passes.get_mut(pool) {
                pass.place_fallbacks(tenants, &mut plan);
            }
        }
        let changed = changed_pools(state, &plan);
        let mut searches = 0;
        for (pool, (mut pass, occupancy)) in passes {
            searches += pass.searches();
            // Who gives way is asked of what stands: the next plan sees what this one has placed.
            if !changed.contains(pool) {
                let before = plan.preemptions.len();
                let waiting = (pass.blocked_heads(), pass.nominated());
                let context = (pass.reservations(), occupancy);
                let has_reclaimed =
                    preemption::propose(state, pool, waiting, context, now_us, &mut plan);
                if !has_reclaimed {
                    pass.defragment(before, &mut plan);
                }
            }
            plan.reservations.extend_from_slice(pass.reservations());
        }
        (plan, searches)
    }

    /// A look at each pool in which a run that waits may start.
    fn begin_passes<'a>(
        &'a mut self,
        state: &'a State,
        now_us: u64,
    ) -> BTreeMap<&'a PoolName, (Pass<'a>, &'a mut Occupancy)> {
        let first = state.queues().pools().map(|(pool, _)| pool);
        let later = state.queues().fallbacks().map(|(_, pool, _)| pool);
        let requested: BTreeSet<&PoolName> = first.chain(later).collect();
        for pool in &requested {
            if !self.pools.contains_key(*pool) {
                self.pools
                    .insert((*pool).clone(), PoolCache::of(state, pool));
            }
        }
        self.pools
            .iter_mut()
            .filter(|(pool, _)| requested.contains(pool))
            .map(|(pool, cache)| {
                cache.inventory.begin_dry_run();
                let pass = Pass::new(
                    state,
                    pool,
                    &mut cache.inventory,
                    &mut cache.availability,
                    now_us,
                );
                (pool, (pass, &mut cache.occupancy))
            })
            .collect()
    }

    /// Brings what is kept up to the state.
    fn refresh_caches(&mut self, state: &State) {
        if state.index() < self.index {
            // Not the log that was followed.
            self.pools.clear();
        }
        for PoolCache { inventory, .. } in self.pools.values_mut() {
            for name in inventory.end_dry_run() {
                if let Some(node) = state.nodes().get(&name) {
                    inventory.refresh_node(node);
                }
            }
            for node in state.nodes_changed_after(self.index) {
                inventory.refresh_node(node);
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
