//! Checks topology: if possible, a rank's GPUs are in one island (a group with a fast interconnect). A multi-node run
//! spans as few racks as possible, or as many as possible if it requests spreading.

use crate::Violation;
use crate::allocations::Allocations;
use crate::fit::RankRequest;
use coordinator_admission::DeviceDescription;
use coordinator_core::nodes::Node;
use coordinator_core::placement::{Placement, RankPlacement};
use coordinator_core::runs::Run;
use coordinator_core::state::State;
use coordinator_scheduler::backfill::Reservation;
use platform_spec::NodeName;
use std::collections::{BTreeMap, BTreeSet};

/// Checks one placement against the earlier allocations. If devices may be reserved for other runs, the planner's
/// alternatives are unknown, so only the device choice within unreserved nodes is checked.
pub fn check(
    state: &State,
    (run, request): (&Run, &RankRequest<'_>),
    placement: &Placement,
    allocations: &Allocations<'_>,
    reserved: &[Reservation],
    is_unconstrained: bool,
    violations: &mut Vec<Violation>,
) {
    let mut is_split = None;
    for rank in &placement.members {
        let Some(node) = state.nodes().get(&rank.node) else {
            continue;
        };
        if island_count(node, rank) <= 1 {
            continue;
        }
        is_split.get_or_insert(&rank.node);
        let is_reserved = reserved
            .iter()
            .flat_map(|reservation| &reservation.ranks)
            .any(|reserved| reserved.node == rank.node);
        if !is_reserved && fits_in_one_island(request, node, allocations) {
            violations.push(Violation::SplitOverIslands {
                run: run.id,
                node: rank.node.clone(),
                fits_on: rank.node.clone(),
            });
        }
    }
    if !is_unconstrained {
        return;
    }
    // Exempt model replicas from this check: spreading them over nodes takes precedence over topology.
    if placement.members.len() == 1
        && run.spec.serving.is_none()
        && let Some(split_on) = is_split
    {
        let fits_on = request
            .fitting_nodes(state, allocations)
            .into_iter()
            .find(|name| {
                let node = state.nodes().get(*name);
                node.is_some_and(|node| fits_in_one_island(request, node, allocations))
            });
        if let Some(fits_on) = fits_on {
            violations.push(Violation::SplitOverIslands {
                run: run.id,
                node: split_on.clone(),
                fits_on: fits_on.clone(),
            });
        }
    }
    if placement.members.len() > 1 {
        check_racks(
            state,
            run,
            placement,
            &request.fitting_nodes(state, allocations),
            violations,
        );
    }
}

/// Returns each GPU's group (island) by the fastest known kind of connection: NVLink, PCIe switch or NUMA node.
fn device_islands(node: &Node) -> Vec<(&DeviceDescription, Option<u32>)> {
    let devices = &node.description.devices;
    let islands = |device: &DeviceDescription| device.wiring.nvlink_island;
    let switches = |device: &DeviceDescription| device.wiring.pcie_switch;
    let numa_nodes = |device: &DeviceDescription| device.wiring.numa_node;
    let level: &dyn Fn(&DeviceDescription) -> Option<u32> =
        if devices.iter().any(|device| islands(device).is_some()) {
            &islands
        } else if devices.iter().any(|device| switches(device).is_some()) {
            &switches
        } else {
            &numa_nodes
        };
    devices
        .iter()
        .map(|device| (device, level(device)))
        .collect()
}

fn island_count(node: &Node, rank: &RankPlacement) -> usize {
    let distinct: BTreeSet<Option<u32>> = device_islands(node)
        .into_iter()
        .filter(|(device, _)| rank.devices.contains(&device.id))
        .map(|(_, island)| island)
        .collect();
    distinct.len()
}

fn fits_in_one_island(
    request: &RankRequest<'_>,
    node: &Node,
    allocations: &Allocations<'_>,
) -> bool {
    let mut capacity: BTreeMap<u32, u64> = BTreeMap::new();
    for (device, island) in device_islands(node) {
        if let Some(island) = island
            && request.fits_device(&node.description.name, device, allocations)
        {
            *capacity.entry(island).or_default() += 1;
        }
    }
    capacity
        .values()
        .any(|capacity| *capacity >= request.devices())
}

fn check_racks(
    state: &State,
    run: &Run,
    placement: &Placement,
    fitting: &[&NodeName],
    violations: &mut Vec<Violation>,
) {
    // Nodes with an unknown rack count as one rack.
    let rack = |name: &NodeName| state.nodes().get(name)?.description.rack.clone();
    let mut capacity: BTreeMap<Option<String>, usize> = BTreeMap::new();
    for name in fitting {
        *capacity.entry(rack(name)).or_default() += 1;
    }
    let ranks = placement.members.len();
    let needed = if run.spec.spread {
        ranks.min(capacity.len())
    } else {
        let mut capacities: Vec<usize> = capacity.into_values().collect();
        capacities.sort_unstable();
        let (mut held, mut racks) = (0, 0);
        while let Some(largest) = capacities.pop()
            && held < ranks
        {
            held += largest;
            racks += 1;
        }
        racks
    };
    let used_racks: BTreeSet<Option<String>> = placement
        .members
        .iter()
        .map(|rank| rack(&rank.node))
        .collect();
    if used_racks.len() != needed {
        violations.push(Violation::WrongRacks {
            run: run.id,
            racks: used_racks.len(),
            needed,
        });
    }
}
