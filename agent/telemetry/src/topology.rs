//! Groups a node's devices by NVLink island, PCIe switch and NUMA node, from the driver's pairwise relations.
//!
//! Link speeds and widths are omitted because placement needs only the grouping.

use agent_core::DeviceTopology;

/// Distance between two devices in the PCIe tree, nearest first. Simplifies `nvmlDeviceGetTopologyCommonAncestor`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PcieDistance {
    /// Same PCIe switch or same board.
    Switch,
    /// Same NUMA node.
    NumaNode,
    /// Different NUMA nodes.
    Machine,
}

/// Computes each device's NVLink, PCIe and NUMA group, where the driver reports them. `addresses` holds the devices'
/// PCI addresses, and `links` the PCI addresses of their NVLink peers (GPUs or NVSwitches).
pub(super) fn compute_topology(
    addresses: &[String],
    links: &[Vec<String>],
    distance: impl Fn(usize, usize) -> Option<PcieDistance>,
) -> Vec<DeviceTopology> {
    let count = addresses.len();
    let linked = |one: usize, other: usize| {
        let ends = &links[one];
        ends.contains(&addresses[other])
            || links[other].contains(&addresses[one])
            || ends.iter().any(|end| links[other].contains(end))
    };
    let islands = links
        .iter()
        .any(|ends| !ends.is_empty())
        .then(|| connected_components(count, linked));
    let knows_tree = (0..count).any(|one| (0..one).any(|other| distance(one, other).is_some()));
    let within = |level: PcieDistance| {
        knows_tree.then(|| {
            connected_components(count, |one, other| {
                distance(one, other).is_some_and(|found| found <= level)
            })
        })
    };
    let (switches, numa_nodes) = (within(PcieDistance::Switch), within(PcieDistance::NumaNode));
    let group_of = |groups: &Option<Vec<u32>>, device: usize| Some(*groups.as_ref()?.get(device)?);
    (0..count)
        .map(|device| DeviceTopology {
            nvlink_island: group_of(&islands, device),
            pcie_switch: group_of(&switches, device),
            numa_node: group_of(&numa_nodes, device),
        })
        .collect()
}

/// Labels the connected components of the `connected` relation, numbered by first appearance.
fn connected_components(count: usize, connected: impl Fn(usize, usize) -> bool) -> Vec<u32> {
    let mut group: Vec<Option<u32>> = vec![None; count];
    let mut next = 0;
    for first in 0..count {
        if group[first].is_some() {
            continue;
        }
        let mut reached = vec![first];
        while let Some(device) = reached.pop() {
            group[device] = Some(next);
            for (other, in_group) in group.iter().enumerate() {
                if in_group.is_none() && connected(device, other) && !reached.contains(&other) {
                    reached.push(other);
                }
            }
        }
        next += 1;
    }
    group.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(count: usize) -> Vec<String> {
        (0..count)
            .map(|device| format!("0000:{device:02}:00.0"))
            .collect()
    }

    fn numbers(
        topology: &[DeviceTopology],
        group_of: impl Fn(&DeviceTopology) -> Option<u32>,
    ) -> Vec<Option<u32>> {
        topology.iter().map(group_of).collect()
    }

    #[test]
    fn devices_sharing_an_nvswitch_form_one_nvlink_group() {
        let switch = |name: &str| vec![name.to_owned(), "0000:f1:00.0".to_owned()];
        let links = [
            switch("0000:f0:00.0"),
            switch("0000:f2:00.0"),
            switch("0000:f3:00.0"),
        ];
        let found = compute_topology(&addresses(3), &links, |_, _| None);
        assert_eq!(numbers(&found, |device| device.nvlink_island), [Some(0); 3]);
        assert_eq!(numbers(&found, |device| device.pcie_switch), [None; 3]);
    }

    #[test]
    fn linked_pairs_and_unlinked_devices_form_separate_nvlink_groups() {
        let own = addresses(5);
        let links = [
            vec![own[1].clone()],
            vec![own[0].clone()],
            vec![own[3].clone()],
            // The driver reports this GPU's NVLink only on the peer GPU.
            vec![],
            vec![],
        ];
        let found = compute_topology(&own, &links, |_, _| None);
        let islands = [Some(0), Some(0), Some(1), Some(1), Some(2)];
        assert_eq!(numbers(&found, |device| device.nvlink_island), islands);
    }

    #[test]
    fn groups_devices_by_pcie_switch_and_numa_node() {
        let distance = |one: usize, other: usize| {
            Some(match (one / 2 == other / 2, one / 4 == other / 4) {
                (true, _) => PcieDistance::Switch,
                (false, true) => PcieDistance::NumaNode,
                (false, false) => PcieDistance::Machine,
            })
        };
        let none = vec![Vec::new(); 8];
        let found = compute_topology(&addresses(8), &none, distance);
        let switches = [0, 0, 1, 1, 2, 2, 3, 3].map(Some);
        assert_eq!(numbers(&found, |device| device.pcie_switch), switches);
        let numa_nodes = [0, 0, 0, 0, 1, 1, 1, 1].map(Some);
        assert_eq!(numbers(&found, |device| device.numa_node), numa_nodes);
        assert_eq!(numbers(&found, |device| device.nvlink_island), [None; 8]);
    }

    #[test]
    fn topology_is_unknown_with_fewer_than_two_devices() {
        for count in [0, 1] {
            let found = compute_topology(&addresses(count), &vec![Vec::new(); count], |_, _| None);
            assert_eq!(found, vec![DeviceTopology::default(); count]);
        }
    }
}
