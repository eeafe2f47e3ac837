//! Selects the best nodes and devices of an inventory for a run.

use super::class::{FreeDevice, NodeState};
use super::inventory::{Inventory, NodeEntry};
use super::ranking::{ClassId, Ranking, RankingEntry};
use super::shape::Shape;
use super::topology::{self, Gang};
use super::valuation::{DeviceNeeds, can_take};
use coordinator_core::placement::RankPlacement;
use coordinator_core::runs::Run;
use coordinator_core::state::State;
use platform_spec::NodeName;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum cached rankings. The cache is cleared when full.
const MAX_RANKINGS: usize = 1_024;
/// Maximum nodes considered per placement for having cached the run's image or files.
const MAX_NEAR_NODES: usize = 64;

impl Inventory {
    /// Chooses a distinct node for each rank without allocating. Returns `None` if too few nodes fit.
    pub fn choose<'a>(
        &mut self,
        demand: impl Into<Shape>,
        gang: impl Into<Gang<'a>>,
    ) -> Option<Vec<RankPlacement>> {
        let ranking = self.ranking_for(demand.into());
        let chosen = self.pick(ranking, gang.into())?;
        Some(
            chosen
                .iter()
                .map(|(position, devices)| self.nodes[*position as usize].placement(devices))
                .collect(),
        )
    }

    /// Picks a node and devices for each rank, preferring the nodes that lose the least value.
    pub(super) fn pick(
        &mut self,
        ranking: usize,
        gang: Gang<'_>,
    ) -> Option<Vec<(u32, Vec<usize>)>> {
        self.catch_up(ranking);
        let ranks = gang.ranks;
        // Choosing racks needs every node that fits; otherwise the best few nodes suffice. `racks` may still list
        // racks that have no nodes, which is harmless.
        let across_racks = ranks > 1 && !self.racks.is_empty();
        let is_replica = ranks == 1 && !gang.apart_from.is_empty();
        let candidates = if across_racks || is_replica || gang.data.is_some() {
            usize::MAX
        } else {
            ranks + gang.excluded.len()
        };
        let mut chosen = self.best(ranking, candidates);
        chosen
            .retain(|(_, position)| !gang.excluded.contains(&self.nodes[*position as usize].name));
        if chosen.len() < ranks {
            return None;
        }
        let is_sorted_by_data = gang
            .data
            .is_some_and(|(state, run)| self.sort_by_data(ranking, state, run, &mut chosen));
        if across_racks {
            let in_racks: Vec<_> = chosen
                .iter()
                .map(|node| (self.nodes[node.1 as usize].rack, *node))
                .collect();
            chosen = topology::across_racks(&in_racks, ranks, gang.spread);
        }
        if !is_replica {
            chosen.truncate(ranks);
        }
        if is_replica {
            chosen = vec![self.node_for_replica(gang, &chosen)?];
        } else if let ([first], false) = (chosen.as_mut_slice(), gang.near.is_empty())
            && !is_sorted_by_data
            && gang.excluded.is_empty()
            && let Some(near) = self.best_near(ranking, gang.near)
        {
            *first = near;
        }
        let ranking = &mut self.rankings[ranking];
        let shape = ranking.shape.clone();
        let needs = ranking.needs(&self.catalogue);
        let mut picked = Vec::with_capacity(ranks);
        let mut devices: Option<(ClassId, Vec<FreeDevice>)> = None;
        for (id, position) in chosen {
            if devices.as_ref().is_none_or(|(of, _)| *of != id) {
                let class = &self.classes[id as usize];
                let assessed = self.valuation.assess(
                    &self.catalogue,
                    &shape,
                    needs,
                    &class.state,
                    class.value,
                );
                devices = assessed.map(|(_, devices)| (id, devices));
            }
            let (_, devices) = devices.as_ref()?;
            let node = &self.nodes[position as usize];
            picked.push((
                position,
                node.closest(devices, |at| can_take(at, &shape, needs)),
            ));
        }
        Some(picked)
    }

    /// Sorts candidates by the NVLink islands that they span, then by how much of the run's data they must fetch.
    /// Returns whether they differ in that amount.
    fn sort_by_data(
        &self,
        ranking: usize,
        state: &State,
        run: &Run,
        candidates: &mut [(ClassId, u32)],
    ) -> bool {
        let ranked = self.rankings[ranking].ranked.iter();
        let islands: BTreeMap<_, _> = ranked
            .map(|(islands, _, _, class)| (*class, *islands))
            .collect();
        let (data, mut costs) = (run.data(), BTreeSet::new());
        candidates.sort_by_cached_key(|(class, position)| {
            let node = state.nodes().get(&self.nodes[*position as usize].name);
            let cost = node.map_or(u64::MAX, |node| node.data.fetch_cost(&data));
            costs.insert(cost);
            (islands.get(class).copied(), cost)
        });
        costs.len() > 1
    }

    /// Returns the first candidate whose node, and then whose rack, is least crowded with the release's other replicas.
    fn node_for_replica(
        &self,
        gang: Gang<'_>,
        candidates: &[(ClassId, u32)],
    ) -> Option<(ClassId, u32)> {
        let others = gang.apart_from;
        let racks: Vec<u32> = others
            .iter()
            .filter_map(|other| self.rack_of(other))
            .collect();
        let tolerated = if gang.packs { others.len() / 2 } else { 0 };

        candidates.iter().copied().min_by_key(|(_, position)| {
            let node = &self.nodes[*position as usize];
            let on_node = others
                .iter()
                .filter(|other| other.name == node.name)
                .count();
            let in_rack = racks
                .iter()
                .filter(|rack| Some(**rack) == node.rack)
                .count();
            (
                on_node.saturating_sub(tolerated),
                in_rack.saturating_sub(tolerated),
                on_node == 0,
            )
        })
    }

    /// Returns the top `limit` nodes of a ranking, with their classes.
    fn best(&mut self, ranking: usize, limit: usize) -> Vec<(ClassId, u32)> {
        let ranking = &mut self.rankings[ranking];
        let mut found = Vec::with_capacity(limit.min(self.positions.len()));
        let mut stale = Vec::new();
        for entry in &ranking.ranked {
            if found.len() == limit {
                break;
            }
            let (_, _, tie, id) = *entry;
            let class = &self.classes[id as usize];
            if class.nodes.is_empty() || class.tie != tie {
                stale.push(*entry);
                continue;
            }
            let nodes = class.nodes.iter().take(limit - found.len());
            found.extend(nodes.map(|(_, position)| (id, *position)));
        }
        for entry in &stale {
            ranking.ranked.remove(entry);
        }
        found
    }

    /// Returns a node from `near` (nodes that have cached the run's files) that ties with the best node, if any.
    fn best_near(&self, ranking: usize, near: &[NodeName]) -> Option<(ClassId, u32)> {
        let ranked = &self.rankings[ranking].ranked;
        let (islands, loss, _, _) = *ranked.first()?;
        near.iter().take(MAX_NEAR_NODES).find_map(|name| {
            let position = *self.positions.get(name)?;
            let id = self.nodes[position as usize].class;
            let tie = self.classes[id as usize].tie;
            ranked
                .contains(&(islands, loss, tie, id))
                .then_some((id, position))
        })
    }

    /// Returns the index of the node ranking for a resource request, creating the ranking if needed.
    pub(super) fn ranking_for(&mut self, shape: Shape) -> usize {
        if let Some(ranking) = self.ranking_ids.get(&shape) {
            return *ranking;
        }
        if self.rankings.len() >= MAX_RANKINGS {
            self.rankings.clear();
            self.ranking_ids.clear();
        }
        self.rankings.push(Ranking::new(shape.clone()));
        self.ranking_ids.insert(shape, self.rankings.len() - 1);
        self.rankings.len() - 1
    }

    /// Adds the node classes that have become non-empty since this ranking was last used.
    fn catch_up(&mut self, ranking: usize) {
        let ranking = &mut self.rankings[ranking];
        ranking.needs(&self.catalogue);
        let shape = ranking.shape.clone();
        for id in &self.populated[ranking.seen..] {
            let class = &self.classes[*id as usize];
            if class.nodes.is_empty() {
                continue;
            }
            let assessed = self.valuation.assess(
                &self.catalogue,
                &shape,
                ranking.needs(&self.catalogue),
                &class.state,
                class.value,
            );
            if let Some((loss, _)) = assessed {
                let islands = extra_islands(&shape, ranking.needs(&self.catalogue), &class.state);
                let entry: RankingEntry = (islands, loss, class.tie, *id);
                ranking.ranked.insert(entry);
            }
        }
        ranking.seen = self.populated.len();
    }
}

impl NodeEntry {
    /// Picks the devices whose free capacity matches `states`, unless other devices that fit span fewer NVLink islands.
    fn closest(&self, states: &[FreeDevice], fits: impl Fn(&FreeDevice) -> bool) -> Vec<usize> {
        topology::on_fewest_islands(&self.devices, &self.locations, states, fits)
    }

    pub(super) fn placement(&self, devices: &[usize]) -> RankPlacement {
        RankPlacement {
            node: self.name.clone(),
            devices: devices
                .iter()
                .map(|device| self.device_ids[*device].clone())
                .collect(),
        }
    }
}

/// Returns how many NVLink islands beyond the first the request would span on a node in `state`.
fn extra_islands(shape: &Shape, needs: &DeviceNeeds, state: &NodeState) -> u8 {
    topology::extra_islands(
        &state.topology,
        |device| can_take(device, shape, needs),
        shape.devices as usize,
    )
}

#[cfg(test)]
impl Inventory {
    /// Asserts that the classes and rankings match a full scan of the nodes.
    pub(crate) fn check(&mut self) {
        let members: usize = self.classes.iter().map(|class| class.nodes.len()).sum();
        assert_eq!(members, self.positions.len(), "each node is in one class");
        for position in self.positions.values() {
            let node = &self.nodes[*position as usize];
            let class = &self.classes[node.class as usize];
            assert!(class.nodes.contains(&(node.order, *position)));
            assert_eq!(*class.state, node.state());
        }
        for ranking in 0..self.rankings.len() {
            self.catch_up(ranking);
            let ranking = &mut self.rankings[ranking];
            let shape = ranking.shape.clone();
            let needs = ranking.needs(&self.catalogue);
            let mut scanned = BTreeSet::new();
            for (id, class) in (0..).zip(&self.classes) {
                let (state, value) = (&class.state, class.value);
                let assessed = self
                    .valuation
                    .assess(&self.catalogue, &shape, needs, state, value);
                if let Some((loss, _)) = assessed
                    && !class.nodes.is_empty()
                {
                    let islands = extra_islands(&shape, needs, state);
                    scanned.insert((islands, loss, class.tie, id));
                }
            }
            let ranked: BTreeSet<_> = ranking
                .ranked
                .iter()
                .filter(|(_, _, tie, id)| {
                    let class = &self.classes[*id as usize];
                    !class.nodes.is_empty() && class.tie == *tie
                })
                .copied()
                .collect();
            assert_eq!(ranked, scanned, "cached ranking differs from a full scan");
        }
    }
}
