//! Checks whether a rank (the part of a run on one node) fits in a node's free capacity.

use super::types::Node;
use coordinator_admission::runs::{Shortfall, fits};
use platform_spec::RankDemand;

/// Checks that `demand` fits in the node's free capacity, regardless of whether the node is cordoned or lost.
pub fn fits_now(node: &Node, demand: &RankDemand) -> Result<(), Shortfall> {
    fits(
        &node.description,
        demand,
        |position| {
            let memory_mib = node.description.devices[position].memory_mib;
            node.devices[position].fits(
                demand.grant_on(memory_mib),
                demand.allocatable_memory(memory_mib),
            )
        },
        node.cpu_reserved_milli,
        node.memory_reserved_mib,
    )
}
