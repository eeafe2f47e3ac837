//! Chooses devices within a node and computes the resulting loss of node value.

use super::class::{Catalogue, FreeDevice, KindId, NodeState, signed};
use super::filling::MixValues;
use super::shape::Shape;
use platform_spec::WHOLE_DEVICE_MILLI;

/// Placement scores are rounded to this many milli-GPUs. Tiny differences would scatter runs across nodes, whereas ties
/// favour partly used nodes. Weng et al. (USENIX ATC 2023) also round their scores.
const LOSS_STEP_MILLI: i64 = 5;

/// The strategy for scoring nodes.
pub enum Valuation {
    /// Prefers the node with the least GPU capacity left afterwards, which saves empty nodes for large requests.
    BestFit,
    /// Values a node by how much of a known workload mix still fits it.
    MixAware(Box<MixValues>),
}

/// What a resource request takes of one device.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct DeviceNeed {
    pub share_milli: i32,
    pub memory_mib: i64,
}

/// What a resource request needs on each kind of device, or `None` for unsuitable kinds.
pub(super) type DeviceNeeds = [Option<DeviceNeed>];

impl Valuation {
    pub(super) fn value(&mut self, catalogue: &Catalogue, state: &NodeState) -> i64 {
        match self {
            Self::BestFit => 0,
            Self::MixAware(values) => values.value_milli(catalogue, state),
        }
    }

    /// Returns the least value that the node loses by taking `shape`, and the devices to use. `None` if it does not
    /// fit.
    pub(super) fn assess(
        &mut self,
        catalogue: &Catalogue,
        shape: &Shape,
        needs: &DeviceNeeds,
        state: &NodeState,
        value: i64,
    ) -> Option<(i64, Vec<FreeDevice>)> {
        let layout = &catalogue.layouts[state.layout as usize];
        let cpu_milli = remaining(state.cpu_milli, shape.cpu_milli)?;
        let memory_mib = remaining(state.memory_mib, shape.memory_mib)?;
        if !layout.runtimes.contains(shape.runtime) {
            return None;
        }
        let wanted = shape.devices as usize;
        let mut fitting: Vec<FreeDevice> = Vec::new();
        if wanted > 0 {
            fitting.extend(
                state
                    .devices
                    .iter()
                    .filter(|device| can_take(device, shape, needs)),
            );
            if fitting.len() < wanted {
                return None;
            }
            // Sort fullest first. Compare kinds by name, because their IDs depend on insertion order.
            fitting.sort_by(|one, other| {
                let kind = |device: &FreeDevice| &catalogue.kinds[usize::from(device.kind)];
                one.share_milli
                    .cmp(&other.share_milli)
                    .then_with(|| match one.kind == other.kind {
                        true => one.memory_mib.cmp(&other.memory_mib),
                        false => kind(one).cmp(kind(other)),
                    })
            });
        }
        match self {
            Self::BestFit => {
                fitting.truncate(wanted);
                let free: i64 = state
                    .devices
                    .iter()
                    .map(|device| i64::from(device.share_milli.clamp(0, WHOLE_DEVICE_MILLI as i32)))
                    .sum();
                let taken = i64::try_from(shape.gpu_milli()).unwrap_or(i64::MAX);
                Some((free.saturating_sub(taken).max(0), fitting))
            }
            Self::MixAware(values) => {
                let mut after = state.devices.clone();
                let mut loss_of = |taken: &[FreeDevice]| {
                    after.clone_from(&state.devices);
                    take(&mut after, taken, needs);
                    let rest =
                        values.value_of(catalogue, state.layout, cpu_milli, memory_mib, &after);
                    // Saturate, because an extreme workload mix can put both node values at the limits of `i64`.
                    value.saturating_sub(rest)
                };
                let (loss, taken) = if wanted == 1 {
                    fitting.dedup();
                    fitting
                        .into_iter()
                        .map(|device| (loss_of(&[device]), vec![device]))
                        .min_by_key(|(loss, _)| *loss)?
                } else {
                    fitting.truncate(wanted);
                    (loss_of(&fitting), fitting)
                };
                Some((loss / LOSS_STEP_MILLI, taken))
            }
        }
    }
}

/// Returns whether the GPU has enough free share and memory, leaving room for the memory reserved for its driver.
pub(super) fn can_take(device: &FreeDevice, shape: &Shape, needs: &DeviceNeeds) -> bool {
    need_on(needs, device.kind).is_some_and(|need| {
        let reserve_mib = signed(shape.gpu_memory_reserve_mib);
        device.share_milli >= need.share_milli
            && device.memory_mib >= need.memory_mib.saturating_add(reserve_mib)
    })
}

pub(super) fn need_on(needs: &DeviceNeeds, kind: KindId) -> Option<DeviceNeed> {
    needs.get(usize::from(kind)).copied().flatten()
}

fn remaining(free: i64, requested: u64) -> Option<i64> {
    let requested = i64::try_from(requested).ok()?;
    // On an overcommitted node `free` is negative, so return `None` even if nothing is requested.
    (free >= requested).then(|| free - requested)
}

fn take(devices: &mut [FreeDevice], taken: &[FreeDevice], needs: &DeviceNeeds) {
    let mut done = vec![false; devices.len()];
    for wanted in taken {
        let position = (0..devices.len()).find(|at| !done[*at] && devices[*at] == *wanted);
        if let Some(position) = position {
            done[position] = true;
            let device = &mut devices[position];
            let need = need_on(needs, device.kind).unwrap_or_default();
            device.share_milli -= need.share_milli;
            device.memory_mib -= need.memory_mib;
        }
    }
}
