//! The resources that one rank of a run needs on one node.

use serde::{Deserialize, Serialize};

/// A share of one device.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// Thousandths of compute.
    pub share_milli: u32,
    /// Memory, MiB.
    pub memory_mib: u64,
}

/// What one member needs of one node, read off a resolved spec.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct RankDemand {
    /// Devices.
    pub devices: u32,
    /// Thousandths of each device.
    pub share_milli: u32,
    /// Memory on each device; absent: in proportion to the share.
    pub gpu_memory_mib: Option<u64>,
    /// The most memory that the policy lets its model have of each device.
    pub gpu_memory_ceiling_mib: Option<u64>,
    /// Memory of each device that the policy keeps for its driver where runs share it; nothing for who has
    /// whole devices.
    pub gpu_memory_reserve_mib: u64,
    /// Device model, any when absent.
    pub gpu_model: Option<String>,
    /// The one model of those that it accepts, by its full name, to which a try is narrowed where
    /// quota is stated by model.
    pub only_model: Option<String>,
    /// Reserved CPU.
    pub cpu_milli: u64,
    /// Reserved memory.
    pub memory_mib: u64,
    /// Runtime the node must offer.
    pub runtime: &'static str,
}

/// Whether `asked` names this device model: itself, or as `A100` its family, whatever their memory.
pub fn matches_gpu_model(device_model: &str, requested: &str) -> bool {
    device_model
        .get(..requested.len())
        .is_some_and(|start| start.eq_ignore_ascii_case(requested))
        && matches!(
            device_model.as_bytes().get(requested.len()),
            None | Some(b'-')
        )
}

impl RankDemand {
    /// Memory this demand takes of a device with `device_memory_mib`: what was asked, else the
    /// share's proportion of what is given out, and never more than the policy lets its model have.
    pub fn memory_on(&self, device_memory_mib: u64) -> u64 {
        let allocatable_mib = self.allocatable_memory(device_memory_mib);
        // In two parts, so that no product overflows.
        let (share, whole) = (
            u64::from(self.share_milli),
            u64::from(crate::WHOLE_DEVICE_MILLI),
        );
        let proportion = (allocatable_mib / whole)
            .saturating_mul(share)
            .saturating_add(allocatable_mib % whole * share / whole);
        // A device that the driver's reserve fills has nothing to share: not even a share of nothing.
        let min_mib = u64::from(self.gpu_memory_reserve_mib > 0);
        self.gpu_memory_mib
            .unwrap_or(proportion.max(min_mib))
            .min(self.gpu_memory_ceiling_mib.unwrap_or(u64::MAX))
    }

    /// How much of such a device's memory is given out to this demand and to all who hold the device with
    /// it: all of it to who has the whole device, else what the driver's reserve leaves.
    pub fn allocatable_memory(&self, device_memory_mib: u64) -> u64 {
        device_memory_mib.saturating_sub(self.gpu_memory_reserve_mib)
    }

    /// What this demand takes of a device with so much memory.
    pub fn grant_on(&self, device_memory_mib: u64) -> Grant {
        Grant {
            share_milli: self.share_milli,
            memory_mib: self.memory_on(device_memory_mib),
        }
    }

    /// Whether a device of this model is what was asked for.
    pub fn accepts(&self, device_model: &str) -> bool {
        self.gpu_model
            .as_deref()
            .is_none_or(|requested| matches_gpu_model(device_model, requested))
            && self
                .only_model
                .as_deref()
                .is_none_or(|only| only == device_model)
    }

    /// The same on devices of one model alone.
    pub fn restricted_to_model(&self, model: &str) -> Self {
        Self {
            only_model: Some(model.to_owned()),
            ..self.clone()
        }
    }

    /// Thousandths of devices this member holds when placed.
    pub fn gpu_milli(&self) -> u64 {
        u64::from(self.devices) * u64::from(self.share_milli)
    }
}
