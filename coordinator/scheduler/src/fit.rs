//! Whether a rank would fit a node if some or all of its runs were gone, and why it does not fit now.

use coordinator_admission::runs::{Shortfall, fits};
use coordinator_core::nodes::{DeviceGrants, Node, fits_now};
use coordinator_core::runs::Run;
use platform_spec::RankDemand;
use std::collections::BTreeMap;

/// Checks whether the demand would fit the healthy devices of an otherwise empty node.
pub fn fits_empty(node: &Node, demand: &RankDemand) -> Result<(), Shortfall> {
    let is_healthy = |position: usize| !node.devices[position].is_withheld;
    fits(&node.description, demand, is_healthy, 0, 0)
}

/// Returns whether the demand would fit the node once the runs in `gone` have exited.
pub fn fits_without(node: &Node, demand: &RankDemand, gone: &[&Run]) -> bool {
    let name = &node.description.name;
    let ranks = gone.iter().flat_map(|run| run.live_ranks());
    let (mut cpu_milli, mut memory_mib) = (node.cpu_reserved_milli, node.memory_reserved_mib);
    for rank in ranks.filter(|rank| rank.node == *name) {
        cpu_milli = cpu_milli.saturating_sub(rank.cpu_milli);
        memory_mib = memory_mib.saturating_sub(rank.memory_mib);
    }
    let is_free = |position: usize| {
        let grants = &node.devices[position];
        let mut staying = DeviceGrants {
            holders: BTreeMap::new(),
            ..*grants
        };
        for (key, grant) in &grants.holders {
            if gone.iter().any(|run| run.id == key.run) {
                staying.share_milli -= grant.share_milli;
                staying.memory_mib -= grant.memory_mib;
            }
        }
        let memory_mib = node.description.devices[position].memory_mib;
        staying.fits(
            demand.grant_on(memory_mib),
            demand.allocatable_memory(memory_mib),
        )
    };
    fits(&node.description, demand, is_free, cpu_milli, memory_mib).is_ok()
}

/// Like [`fits_now`], but with a distinct error if only the memory reserved for the GPU driver is in the way.
pub fn explain_now(node: &Node, demand: &RankDemand) -> Result<(), Shortfall> {
    let verdict = fits_now(node, demand);
    let without_reserve = || RankDemand {
        gpu_memory_reserve_mib: 0,
        ..demand.clone()
    };
    if verdict.is_err()
        && demand.gpu_memory_reserve_mib > 0
        && fits_now(node, &without_reserve()).is_ok()
    {
        return Err(Shortfall::DriverReserve);
    }
    verdict
}
