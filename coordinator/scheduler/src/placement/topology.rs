//! Topology-aware selection of devices within a node, and of racks for a gang.
//!
//! A rank's devices preferably share an NVLink island, otherwise a PCIe switch, otherwise a NUMA node. The best-fitting
//! group wins, which keeps empty groups intact. A gang uses as few racks as possible, or as many as possible if it
//! requests spreading. Both are preferences and never block a run. Link bandwidth is not modelled.

use super::class::{FreeDevice, Location};
use coordinator_admission::NodeDescription;
use coordinator_core::runs::Run;
use coordinator_core::state::State;
use platform_spec::{NodeName, WHOLE_DEVICE_MILLI};
use std::collections::{BTreeMap, BTreeSet};

/// How many nodes a run needs at once, and which nodes it prefers.
#[derive(Clone, Copy)]
pub struct Gang<'a> {
    /// Number of ranks, each on a distinct node.
    pub ranks: usize,
    /// Whether to use as many racks as possible instead of as few.
    pub spread: bool,
    /// Nodes that have cached the run's image or files. They win ties, for single-node runs only.
    pub near: &'a [NodeName],
    /// Set for a run that reads data sets. Having them cached takes precedence over tight packing and over `near`,
    /// but not over topology.
    pub data: Option<(&'a State, &'a Run)>,
    /// For a model replica, the nodes of its release's other replicas. Avoiding these nodes, and then their racks,
    /// takes precedence over tight packing and over `near`.
    pub apart_from: &'a [&'a NodeDescription],
    /// Whether a replica avoids only the nodes and racks that would get more than half of its release.
    pub packs: bool,
    /// Nodes that the run must not use.
    pub excluded: &'a [NodeName],
}

impl<'a> Gang<'a> {
    /// Returns the node count and placement preferences of `run`.
    pub fn of(run: &Run, near: &'a [NodeName]) -> Self {
        Self {
            ranks: run.spec.nodes as usize,
            spread: run.spec.spread,
            near,
            data: None,
            apart_from: &[],
            packs: false,
            excluded: &[],
        }
    }
}

impl From<usize> for Gang<'static> {
    fn from(ranks: usize) -> Self {
        Self {
            ranks,
            spread: false,
            near: &[],
            data: None,
            apart_from: &[],
            packs: false,
            excluded: &[],
        }
    }
}

/// Returns how many extra groups (such as NVLink islands) `wanted` devices must span. 0 if the topology is unknown.
pub(super) fn extra_islands(
    free: &[(FreeDevice, Location)],
    fits: impl Fn(&FreeDevice) -> bool,
    wanted: usize,
) -> u8 {
    let Some(level) = fastest_known(free.iter().map(|(_, location)| location)) else {
        return 0;
    };
    let mut capacity: BTreeMap<Option<u8>, usize> = BTreeMap::new();
    for (device, location) in free {
        if fits(device) {
            *capacity.entry(location[level]).or_default() += 1;
        }
    }
    let mut capacities: Vec<usize> = capacity.into_values().collect();
    capacities.sort_unstable_by(|a, b| b.cmp(a));
    let (mut covered, mut islands) = (0, 0_u8);
    for capacity in capacities {
        if covered >= wanted {
            break;
        }
        covered += capacity;
        islands = islands.saturating_add(1);
    }
    islands.saturating_sub(1)
}

fn fastest_known<'a>(locations: impl Iterator<Item = &'a Location> + Clone) -> Option<usize> {
    (0..3).find(|level| locations.clone().any(|location| location[*level].is_some()))
}

/// Returns each device's topology groups, renumbered in order of first appearance.
pub(super) fn locations(description: &NodeDescription) -> Vec<Location> {
    let mut numbers: [BTreeMap<u32, u8>; 3] = Default::default();
    description
        .devices
        .iter()
        .map(|device| {
            let levels = device.wiring.levels();
            std::array::from_fn(|level| {
                let next = u8::try_from(numbers[level].len()).unwrap_or(u8::MAX);
                levels[level].map(|shared| *numbers[level].entry(shared).or_insert(next))
            })
        })
        .collect()
}

/// Returns the indices of the best-connected devices that match `states`. Ties go to the lowest index.
fn closest(devices: &[FreeDevice], locations: &[Location], states: &[FreeDevice]) -> Vec<usize> {
    let all: Vec<usize> = (0..devices.len()).collect();
    let Some(first_level) = fastest_known(locations.iter()) else {
        return find(devices, &all, states);
    };
    for level in first_level..3 {
        let mut groups: BTreeMap<u8, Vec<usize>> = BTreeMap::new();
        for (position, location) in locations.iter().enumerate() {
            if let Some(shared) = location[level] {
                groups.entry(shared).or_default().push(position);
            }
        }
        let best = groups
            .values()
            .map(|group| (count_unused(devices, group), find(devices, group, states)))
            .filter(|(_, found)| found.len() == states.len())
            .min_by_key(|(free, found)| (*free, found.first().copied()));
        if let Some((_, found)) = best {
            return found;
        }
    }
    // No group fits all devices. Take the largest groups first, to span as few as possible.
    let mut groups: BTreeMap<Option<u8>, Vec<usize>> = BTreeMap::new();
    for (position, location) in locations.iter().enumerate() {
        groups
            .entry(location[first_level])
            .or_default()
            .push(position);
    }
    let mut groups: Vec<Vec<usize>> = groups.into_values().collect();
    groups.sort_by_key(|group| std::cmp::Reverse(find(devices, group, states).len()));
    find(devices, &groups.concat(), states)
}

/// Like [`closest`], but if those devices span several NVLink islands, prefers suitable devices on a single island. On
/// a node with several GPU models, best fit could otherwise pick one device of each model.
pub(super) fn on_fewest_islands(
    devices: &[FreeDevice],
    locations: &[Location],
    states: &[FreeDevice],
    fits: impl Fn(&FreeDevice) -> bool,
) -> Vec<usize> {
    let found = closest(devices, locations, states);
    if islands(locations, &found) <= 1 {
        return found;
    }
    on_one_island(devices, locations, fits, found.len()).unwrap_or(found)
}

/// Returns `wanted` devices that share the fastest known interconnect, from the best-fitting group that has enough.
fn on_one_island(
    devices: &[FreeDevice],
    locations: &[Location],
    fits: impl Fn(&FreeDevice) -> bool,
    wanted: usize,
) -> Option<Vec<usize>> {
    let level = fastest_known(locations.iter())?;
    let mut groups: BTreeMap<u8, Vec<usize>> = BTreeMap::new();
    for (position, location) in locations.iter().enumerate() {
        if let (Some(shared), true) = (location[level], fits(&devices[position])) {
            groups.entry(shared).or_default().push(position);
        }
    }
    let holds_all = groups.into_values().filter(|group| group.len() >= wanted);
    let mut smallest = holds_all.min_by_key(Vec::len)?;
    smallest.truncate(wanted);
    Some(smallest)
}

/// Counts the groups of the fastest known interconnect (NVLink, PCIe or NUMA) that `devices` span.
fn islands(locations: &[Location], devices: &[usize]) -> usize {
    let Some(level) = fastest_known(locations.iter()) else {
        return 1;
    };
    let distinct: BTreeSet<Option<u8>> = devices.iter().map(|at| locations[*at][level]).collect();
    distinct.len()
}

fn count_unused(devices: &[FreeDevice], group: &[usize]) -> usize {
    let is_unused = |at: &&usize| devices[**at].share_milli == WHOLE_DEVICE_MILLI as i32;
    group.iter().filter(is_unused).count()
}

/// For each entry of `states`, picks the first device in `among` with that free capacity that is not yet picked.
fn find(devices: &[FreeDevice], among: &[usize], states: &[FreeDevice]) -> Vec<usize> {
    let mut found: Vec<usize> = Vec::with_capacity(states.len());
    for state in states {
        let position = among
            .iter()
            .find(|at| devices[**at] == *state && !found.contains(at));
        found.extend(position);
    }
    found
}

/// Chooses up to `ranks` of `candidates` (sorted best first), in the fewest racks or, if `spread`, in the most.
pub(super) fn across_racks<T: Copy>(
    candidates: &[(Option<u32>, T)],
    ranks: usize,
    spread: bool,
) -> Vec<T> {
    let mut racks: BTreeMap<Option<u32>, Vec<T>> = BTreeMap::new();
    // List the racks in the order of their best candidate node.
    let mut order: Vec<Option<u32>> = Vec::new();
    for (rack, candidate) in candidates {
        let in_rack = racks.entry(*rack).or_default();
        if in_rack.is_empty() {
            order.push(*rack);
        }
        in_rack.push(*candidate);
    }
    let mut racks: Vec<Vec<T>> = order.iter().filter_map(|rack| racks.remove(rack)).collect();
    let mut chosen = Vec::with_capacity(ranks);
    if spread {
        let longest = racks.iter().map(Vec::len).max().unwrap_or(0);
        for round in 0..longest {
            chosen.extend(racks.iter().filter_map(|rack| rack.get(round)).copied());
        }
        chosen.truncate(ranks);
        return chosen;
    }
    while chosen.len() < ranks && !racks.is_empty() {
        let missing = ranks - chosen.len();
        // Take the smallest rack that fits the remaining ranks, or else the largest. This minimizes racks and saves
        // large ones for large gangs. Ties go to the rack with the better candidate.
        let fits = (0..racks.len())
            .filter(|rack| racks[*rack].len() >= missing)
            .min_by_key(|rack| racks[*rack].len());
        let largest = (0..racks.len()).min_by_key(|rack| std::cmp::Reverse(racks[*rack].len()));
        let Some(rack) = fits.or(largest) else { break };
        chosen.extend(racks.remove(rack).into_iter().take(missing));
    }
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;
    use coordinator_admission::DeviceTopology;
    use coordinator_fixtures::describe;

    fn free(share_milli: i32) -> FreeDevice {
        FreeDevice {
            kind: 0,
            share_milli,
            memory_mib: 80,
        }
    }

    fn with_topology(levels: &[[u32; 3]]) -> Vec<Location> {
        let mut node = describe("node-1", "default", &format!("{}xA100-80G", levels.len()));
        for (device, [island, switch, numa]) in node.devices.iter_mut().zip(levels) {
            device.wiring = DeviceTopology {
                nvlink_island: Some(*island),
                pcie_switch: Some(*switch),
                numa_node: Some(*numa),
            };
        }
        locations(&node)
    }

    /// Two NVLink islands of four devices. Each has two PCIe switches and its own NUMA node.
    fn two_islands() -> Vec<Location> {
        with_topology(&[
            [7, 70, 1],
            [7, 70, 1],
            [7, 71, 1],
            [7, 71, 1],
            [9, 90, 2],
            [9, 90, 2],
            [9, 91, 2],
            [9, 91, 2],
        ])
    }

    #[test]
    fn picks_best_connected_gpus_from_tightest_fitting_nvlink_group() {
        // Columns: free share of each device, devices requested, expected indices, description.
        type Row = ([i32; 8], usize, &'static [usize], &'static str);
        let table: &[Row] = &[
            ([1000; 8], 4, &[0, 1, 2, 3], "a whole island"),
            (
                [0, 1000, 1000, 1000, 1000, 1000, 1000, 1000],
                4,
                &[4, 5, 6, 7],
                "the island that has room for all",
            ),
            (
                [0, 1000, 1000, 1000, 1000, 1000, 1000, 1000],
                2,
                &[1, 2],
                "prefers the partly used island",
            ),
            (
                [0, 0, 0, 1000, 1000, 1000, 1000, 1000],
                1,
                &[3],
                "prefers the last free device of an island",
            ),
            (
                [0, 1000, 1000, 1000, 0, 0, 1000, 1000],
                4,
                &[1, 2, 3, 6],
                "no island has room: most of one and the rest of another",
            ),
        ];
        for (shares, wanted, expected, case) in table {
            let devices: Vec<FreeDevice> = shares.iter().map(|share| free(*share)).collect();
            let found = closest(&devices, &two_islands(), &vec![free(1000); *wanted]);
            assert_eq!(found, *expected, "{case}");
        }
    }

    #[test]
    fn picks_gpus_on_one_numa_node_when_no_nvlink_group_has_enough() {
        // Three pairs of NVLink-connected devices. The last two pairs share a NUMA node.
        let locations = with_topology(&[
            [1, 1, 1],
            [1, 1, 1],
            [2, 2, 2],
            [2, 2, 2],
            [3, 3, 2],
            [3, 3, 2],
        ]);
        let devices = vec![free(1000); 6];
        assert_eq!(closest(&devices, &locations, &[free(1000); 3]), [2, 3, 4]);
    }

    #[test]
    fn picks_first_devices_when_topology_is_unknown() {
        let devices = [free(0), free(1000), free(1000)];
        let locations = locations(&describe("node-1", "default", "3xA100-80G"));
        assert_eq!(closest(&devices, &locations, &[free(1000)]), [1]);
        let states: Vec<_> = devices.into_iter().zip(locations).collect();
        assert_eq!(extra_islands(&states, |_| true, 3), 0);
    }

    #[test]
    fn number_of_nvlink_groups_that_request_must_span_depends_on_free_gpus_only() {
        let table = [
            ([1000; 8], 4, 0),
            ([1000; 8], 5, 1),
            ([0, 1000, 1000, 1000, 0, 1000, 1000, 1000], 4, 1),
            ([0, 0, 1000, 1000, 0, 0, 1000, 1000], 2, 0),
        ];
        for (shares, wanted, expected) in table {
            let states: Vec<_> = shares.map(free).into_iter().zip(two_islands()).collect();
            let found = extra_islands(&states, |device| device.share_milli == 1000, wanted);
            assert_eq!(found, expected, "{wanted} of {shares:?}");
        }
    }

    #[test]
    fn multi_node_run_uses_fewest_racks_unless_it_asks_to_be_spread() {
        let rack = |text: &str| -> Vec<(Option<u32>, usize)> {
            text.bytes()
                .enumerate()
                .map(|(at, rack)| ((rack != b'-').then_some(u32::from(rack)), at))
                .collect()
        };
        let table: &[(&str, usize, bool, &[usize], &str)] = &[
            ("abab", 2, false, &[0, 2], "one rack holds both"),
            (
                "aaabb",
                2,
                false,
                &[3, 4],
                "the rack with nothing left over",
            ),
            ("abbcc", 3, false, &[1, 2, 0], "no rack holds three"),
            ("aabbc", 3, true, &[0, 2, 4], "one node per rack"),
            ("aab", 3, true, &[0, 2, 1], "wraps around to the first rack"),
            (
                "--a",
                2,
                false,
                &[0, 1],
                "unlabelled nodes count as one rack",
            ),
            ("ab", 3, false, &[0, 1], "too few candidates"),
        ];
        for (racks, ranks, spread, expected, case) in table {
            let found = across_racks(&rack(racks), *ranks, *spread);
            assert_eq!(found, *expected, "{case}: {ranks} of {racks}");
        }
    }

    #[test]
    fn gpus_without_nvlink_are_grouped_by_pcie_switch_or_else_numa_node() {
        assert_eq!(fastest_known([[None, Some(0), Some(0)]].iter()), Some(1));
        assert_eq!(fastest_known([[None, None, Some(0)]].iter()), Some(2));
    }
}
