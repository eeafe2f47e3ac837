//! Incremental planner. Caches node data so that a plan's cost depends on what changed, not on cluster size.
//!
//! Each pool's free capacity is cached at a log index, which identifies the state exactly (I11). Before each plan, the
//! planner reloads the nodes changed by later entries or touched by the previous plan, which may not have been applied.
//! The [`crate::backfill`] and [`crate::preemption`] caches are refreshed on demand. A property test checks that a
//! reused planner proposes the same plans as a new one, and `apply` revalidates every item.

use crate::allocation::Pass;
use crate::backfill::AvailabilityCache;
use crate::placement::{Inventory, Placer};
use crate::plan::Plan;
use crate::preemption::{self, Occupancy};
use coordinator_core::state::State;
use platform_spec::PoolName;
use std::collections::{BTreeMap, BTreeSet};

/// Plans on successive states of one log. Use a new planner for a different log.
#[derive(Default)]
pub struct Planner {
    /// Log index of the most recently planned state.
    index: u64,
    pools: BTreeMap<PoolName, PoolCache>,
}

struct PoolCache {
    inventory: Inventory,
    /// When each node becomes available. Refreshed only when a reservation is made.
    availability: AvailabilityCache,
    /// Cache for choosing the runs to preempt. Refreshed only when preemption is attempted.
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

/// Returns the pools in which the plan places a run, and the first-choice pools of those runs.
fn changed_pools<'a>(state: &'a State, plan: &Plan, pool_count: usize) -> BTreeSet<&'a PoolName> {
    let mut pools = BTreeSet::new();
    for placement in &plan.placements {
        if pools.len() == pool_count {
            break;
        }
        let run = state.runs().get(&placement.run);
        pools.extend(run.and_then(|run| run.spec.pool.as_ref()));
        let node = placement.members.first();
        let node = node.and_then(|rank| state.nodes().get(&rank.node));
        pools.extend(node.map(|node| &node.description.pool));
    }
    pools
}

impl Planner {
    /// Proposes placements and preemptions. The result equals that of [`plan`].
    pub fn plan(&mut self, state: &State, now_us: u64) -> Plan {
        self.plan_counted(state, now_us).0
    }

    /// Returns the plan and its number of capacity searches, which tests use to bound its cost.
    pub fn plan_counted(&mut self, state: &State, now_us: u64) -> (Plan, usize) {
        self.refresh_caches(state);
        let mut plan = Plan {
            replan_at_us: state.next_release_us(),
            ..Plan::default()
        };
        let mut passes = self.begin_passes(state, now_us);
        for (pool, tenants) in state.queues().pools() {
            if let Some((pass, _)) = passes.get_mut(pool) {
                pass.place_production(&mut plan);
                pass.place_preemptors(&mut plan);
                pass.place_waiting(tenants, &mut plan);
            }
        }
        for (_, pool, tenants) in state.queues().fallbacks() {
            if let Some((pass, _)) = passes.get_mut(pool) {
                pass.place_fallbacks(tenants, &mut plan);
            }
        }
        let changed = changed_pools(state, &plan, passes.len());
        let mut searches = 0;
        for (pool, (mut pass, occupancy)) in passes {
            searches += pass.searches();
            // The search for victims ignores this plan's placements, so skip pools that those placements change.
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

    /// Starts a pass for each pool that a waiting run can use.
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
                Placer::new(state, now_us).remove_nodes_in_maintenance(&mut cache.inventory);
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

    fn refresh_caches(&mut self, state: &State) {
        if state.index() < self.index {
            // Clear the caches, because they were built from the state of a different log.
            self.pools.clear();
        }
        // The state does not list the nodes that it has removed, so the caches of their pool are rebuilt.
        for (pool, provisioned) in state.provisioned_pools() {
            if provisioned.removed_index > self.index {
                self.pools.remove(pool);
            }
        }
        for PoolCache { inventory, .. } in self.pools.values_mut() {
            let mut touched = BTreeSet::from_iter(inventory.end_dry_run());
            for node in state.nodes_changed_after(self.index) {
                touched.remove(&node.description.name);
                inventory.refresh_node(node);
            }
            for node in touched.iter().filter_map(|name| state.nodes().get(name)) {
                inventory.refresh_node(node);
            }
        }
        self.index = state.index();
    }
}

/// Proposes placements and preemptions. For repeated planning use a [`Planner`], which avoids reading every node.
pub fn plan(state: &State, now_us: u64) -> Plan {
    Planner::default().plan(state, now_us)
}
