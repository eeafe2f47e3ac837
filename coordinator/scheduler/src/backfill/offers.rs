//! Computes when a rank first fits a node as the node's allocations end.

use super::holders::{Allocation, Moment, UNKNOWN_US};
use coordinator_admission::runs::fits;
use coordinator_core::nodes::Node;
use platform_spec::{RankDemand, WHOLE_DEVICE_MILLI};

/// The earliest time and devices at which a rank fits a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Slot {
    /// Earliest start time.
    pub moment: Moment,
    /// Milli-GPUs that must be freed first.
    pub blocking_milli: u64,
    /// Indices of the devices that become free first.
    pub devices: Vec<usize>,
}

impl Slot {
    /// Returns the absolute start time as of `now_us`.
    pub fn start_us(&self, now_us: u64) -> u64 {
        self.moment.at_us(now_us)
    }
}

/// Returns when and on which devices a rank first fits the node as `allocations` end, or `None` if it never fits.
pub fn earliest_slot<'a>(
    node: &Node,
    demand: &RankDemand,
    allocations: impl IntoIterator<Item = &'a Allocation>,
    now_us: u64,
) -> Option<Slot> {
    let described = &node.description.devices;
    let mut granted = vec![(0_u32, 0_u64); described.len()];
    let (mut cpu_milli, mut memory_mib) = (0_u64, 0_u64);
    let mut allocations: Vec<(u64, Moment, &Allocation)> = allocations
        .into_iter()
        .map(|allocation| {
            let moment = allocation.end.moment(now_us);
            (moment.at_us(now_us), moment, allocation)
        })
        .collect();
    for (_, _, allocation) in &allocations {
        cpu_milli = cpu_milli.saturating_add(allocation.cpu_milli);
        memory_mib = memory_mib.saturating_add(allocation.memory_mib);
        for (position, grant) in &allocation.devices {
            let (share, memory) = &mut granted[*position];
            *share = share.saturating_add(grant.share_milli);
            *memory = memory.saturating_add(grant.memory_mib);
        }
    }
    let wanted: Vec<_> = described
        .iter()
        .map(|device| {
            demand
                .accepts(&device.model)
                .then(|| demand.grant_on(device.memory_mib))
        })
        .collect();
    let is_free = |granted: &[(u32, u64)], position: usize| {
        let (share, memory) = granted[position];
        let wanted = wanted[position].filter(|_| !node.devices[position].is_withheld);
        wanted.is_some_and(|wanted| {
            share.saturating_add(wanted.share_milli) <= WHOLE_DEVICE_MILLI
                && memory.saturating_add(wanted.memory_mib)
                    <= demand.allocatable_memory(described[position].memory_mib)
        })
    };
    // Devices are taken in the order in which they become free.
    let mut free: Vec<usize> = Vec::new();
    let collect_free = |granted: &[(u32, u64)], free: &mut Vec<usize>| {
        for position in 0..described.len() {
            if !free.contains(&position) && is_free(granted, position) {
                free.push(position);
            }
        }
    };
    collect_free(&granted, &mut free);
    allocations.sort_by_key(|(end_us, _, allocation)| (*end_us, allocation.milli));
    let (mut moment, mut blocking_milli) = (Moment::Now, 0_u64);
    let mut leaving = allocations.into_iter();
    // Check the device count first: `fits` is slower, because it compares every device's GPU model.
    while free.len() < demand.devices as usize
        || fits(
            &node.description,
            demand,
            |position| free.contains(&position),
            cpu_milli,
            memory_mib,
        )
        .is_err()
    {
        let (end_us, ends, allocation) = leaving.next()?;
        if end_us > now_us {
            moment = ends;
        }
        blocking_milli = blocking_milli.saturating_add(allocation.milli);
        cpu_milli = cpu_milli.saturating_sub(allocation.cpu_milli);
        memory_mib = memory_mib.saturating_sub(allocation.memory_mib);
        for (position, grant) in &allocation.devices {
            let (share, memory) = &mut granted[*position];
            *share = share.saturating_sub(grant.share_milli);
            *memory = memory.saturating_sub(grant.memory_mib);
        }
        collect_free(&granted, &mut free);
    }
    free.truncate(demand.devices as usize);
    Some(Slot {
        moment,
        blocking_milli,
        devices: free,
    })
}

/// Returns when the earliest start on a node must be recomputed even with unchanged allocations. `None` for never.
pub fn next_change_us(slot: &Slot, allocations: &[Allocation], now_us: u64) -> Option<u64> {
    let mut soonest: Option<u64> = None;
    let mut may_change = |at_us: u64| {
        if at_us > now_us && soonest.is_none_or(|soonest| at_us < soonest) {
            soonest = Some(at_us);
        }
    };
    // The slot changes when its start time is reached.
    if let Moment::At(at_us) = slot.moment
        && at_us != UNKNOWN_US
    {
        may_change(at_us);
    }
    for allocation in allocations {
        if let Some(at_us) = allocation.end.next_change_us(now_us) {
            may_change(at_us);
        }
        // A relative end time moves with the clock, so the order changes when it reaches or passes a fixed end time.
        let Moment::After(after_us) = allocation.end.moment(now_us) else {
            continue;
        };
        for other in allocations {
            if let Moment::At(at_us) = other.end.moment(now_us)
                && at_us != UNKNOWN_US
                && let Some(tie_us) = at_us.checked_sub(after_us)
            {
                may_change(tie_us);
                may_change(tie_us + 1);
            }
        }
    }
    soonest
}
