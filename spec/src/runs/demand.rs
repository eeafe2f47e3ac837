//! The resources that one rank of a run needs on one node.

use crate::WHOLE_DEVICE_MILLI;
use serde::{Deserialize, Serialize};

/// A share of one device.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// Compute share, in thousandths.
    pub share_milli: u32,
    /// GPU memory, in MiB.
    pub memory_mib: u64,
}

/// How a run is counted and charged. Admission derives it, so it is empty for runs that earlier releases admitted.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Accounting {
    /// Set for a fraction of a GPU with a fixed amount of GPU memory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub share: Option<ShareRange>,
    /// Names of the models among the run's data sets. Their GPU memory caps apply.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub attached_models: Vec<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_low_priority_discount: bool,
}

impl Accounting {
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// The larger of a run's compute share and memory share, over the GPUs that it may get.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareRange {
    /// The share of the largest GPU.
    pub min_milli: u32,
    /// The share of the smallest GPU. Quotas and limits must have room for it before the run is placed.
    pub max_milli: u32,
}

/// Raises a rank's share of a GPU to its share of that GPU's memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct MemoryShare {
    pub max_milli: u32,
    /// Whether the rank may use a GPU on which its memory exceeds `max_milli`. Only production's replacements may.
    pub allows_smaller_gpus: bool,
}

/// Resources that one rank needs on one node, derived from a resolved spec.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct RankDemand {
    pub devices: u32,
    /// Minimum share of each device, in thousandths. See [`Self::share_on`].
    pub share_milli: u32,
    pub memory_share: Option<MemoryShare>,
    /// Memory per device. If `None`, it is proportional to the share.
    pub gpu_memory_mib: Option<u64>,
    /// The policy's per-device GPU memory cap for the run's ML model.
    pub gpu_memory_ceiling_mib: Option<u64>,
    /// Memory reserved for the driver on each shared device. 0 for exclusive devices.
    pub gpu_memory_reserve_mib: u64,
    /// Required GPU model or family. `None` accepts any.
    pub gpu_model: Option<String>,
    /// Restricts placement to exactly this GPU model. Used when quota is set per GPU model.
    pub only_model: Option<String>,
    pub cpu_milli: u64,
    pub memory_mib: u64,
    /// Runtime that the node must support: `process` or `docker`.
    pub runtime: &'static str,
}

/// Returns whether `requested` is this device model or its family, such as `A100` for `A100-80G`.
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
    /// Returns the memory to allocate on a device: the requested amount, else the proportional share of allocatable
    /// memory. The policy's cap limits both.
    pub fn memory_on(&self, device_memory_mib: u64) -> u64 {
        let allocatable_mib = device_memory_mib.saturating_sub(self.gpu_memory_reserve_mib);
        // Split the multiplication to avoid overflow.
        let (share, whole) = (u64::from(self.share_milli), u64::from(WHOLE_DEVICE_MILLI));
        let proportion = (allocatable_mib / whole)
            .saturating_mul(share)
            .saturating_add(allocatable_mib % whole * share / whole);
        // Require at least 1 MiB, so that no run fits on a device whose memory is all reserved for the driver.
        let min_mib = u64::from(self.gpu_memory_reserve_mib > 0);
        self.gpu_memory_mib
            .unwrap_or(proportion.max(min_mib))
            .min(self.gpu_memory_ceiling_mib.unwrap_or(u64::MAX))
    }

    /// Returns the device's memory minus the driver reserve, which is 0 for exclusive use. Returns 0 for a device of
    /// which the rank would take a larger share than quotas were checked for.
    pub fn allocatable_memory(&self, device_memory_mib: u64) -> u64 {
        if let Some(share) = self.memory_share
            && !share.allows_smaller_gpus
            && self.dominant_share_on(device_memory_mib) > share.max_milli
        {
            return 0;
        }

        device_memory_mib.saturating_sub(self.gpu_memory_reserve_mib)
    }

    /// Returns the larger of the compute share and the memory share. The latter is rounded down, and stays a fraction.
    pub fn dominant_share_on(&self, device_memory_mib: u64) -> u32 {
        let whole = u64::from(WHOLE_DEVICE_MILLI);
        let memory_milli =
            self.memory_on(device_memory_mib).saturating_mul(whole) / device_memory_mib.max(1);
        self.share_milli.max(memory_milli.min(whole - 1) as u32)
    }

    /// Returns the share of a device that the rank holds and pays for.
    pub fn share_on(&self, device_memory_mib: u64) -> u32 {
        match self.memory_share {
            Some(share) => self
                .dominant_share_on(device_memory_mib)
                .min(share.max_milli),
            None => self.share_milli,
        }
    }

    pub fn grant_on(&self, device_memory_mib: u64) -> Grant {
        Grant {
            share_milli: self.share_on(device_memory_mib),
            memory_mib: self.memory_on(device_memory_mib),
        }
    }

    pub fn accepts(&self, device_model: &str) -> bool {
        self.gpu_model
            .as_deref()
            .is_none_or(|requested| matches_gpu_model(device_model, requested))
            && self
                .only_model
                .as_deref()
                .is_none_or(|only| only == device_model)
    }

    pub fn restricted_to_model(&self, model: &str) -> Self {
        Self {
            only_model: Some(model.to_owned()),
            ..self.clone()
        }
    }

    /// Returns the rank's minimum total demand in thousandths of a GPU.
    pub fn gpu_milli(&self) -> u64 {
        u64::from(self.devices) * u64::from(self.share_milli)
    }
}
