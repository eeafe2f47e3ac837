//! The resource request of one rank, as used by placement.

use platform_spec::{MemoryShare, RankDemand, matches_gpu_model};

/// The resources that one rank needs on one node. Equal shapes share a ranking and a [`super::Mix`] entry.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Shape {
    /// Number of devices, all on one node.
    pub devices: u32,
    /// Share of each device, in thousandths.
    pub share_milli: u32,
    /// Set if the share grows with the part of a device's memory that the rank takes.
    pub memory_share: Option<MemoryShare>,
    /// Memory per device in MiB, or `None` for memory proportional to the share.
    pub gpu_memory_mib: Option<u64>,
    /// The policy's memory cap per device, in MiB.
    pub gpu_memory_ceiling_mib: Option<u64>,
    /// Memory per device reserved for the driver, in MiB. Zero for requests of whole devices.
    pub gpu_memory_reserve_mib: u64,
    /// Acceptable device models. Empty means any.
    pub gpu_models: Vec<String>,
    /// Full name of the one device model that this placement is restricted to, if any.
    pub only_model: Option<String>,
    /// Reserved CPU, in millicores.
    pub cpu_milli: u64,
    /// Reserved host memory, in MiB.
    pub memory_mib: u64,
    /// Runtime the node must offer.
    pub runtime: &'static str,
}

impl From<&RankDemand> for Shape {
    fn from(demand: &RankDemand) -> Self {
        Self {
            devices: demand.devices,
            share_milli: demand.share_milli,
            memory_share: demand.memory_share,
            gpu_memory_mib: demand.gpu_memory_mib,
            gpu_memory_ceiling_mib: demand.gpu_memory_ceiling_mib,
            gpu_memory_reserve_mib: demand.gpu_memory_reserve_mib,
            gpu_models: demand.gpu_model.iter().cloned().collect(),
            only_model: demand.only_model.clone(),
            cpu_milli: demand.cpu_milli,
            memory_mib: demand.memory_mib,
            runtime: demand.runtime,
        }
    }
}

impl From<&Shape> for Shape {
    fn from(shape: &Shape) -> Self {
        shape.clone()
    }
}

impl Shape {
    pub fn accepts(&self, device_model: &str) -> bool {
        let is_listed = self.gpu_models.is_empty()
            || self
                .gpu_models
                .iter()
                .any(|requested| matches_gpu_model(device_model, requested));
        is_listed
            && self
                .only_model
                .as_deref()
                .is_none_or(|only| only == device_model)
    }

    /// Returns the GPU memory that this request uses on a device with `device_memory_mib` in total, in MiB.
    pub fn memory_on(&self, device_memory_mib: u64) -> u64 {
        self.demand().memory_on(device_memory_mib)
    }

    pub(super) fn share_on(&self, device_memory_mib: u64) -> u32 {
        self.demand().share_on(device_memory_mib)
    }

    /// Converts to a demand without device model constraints.
    fn demand(&self) -> RankDemand {
        RankDemand {
            devices: self.devices,
            share_milli: self.share_milli,
            memory_share: self.memory_share,
            gpu_memory_mib: self.gpu_memory_mib,
            gpu_memory_ceiling_mib: self.gpu_memory_ceiling_mib,
            gpu_memory_reserve_mib: self.gpu_memory_reserve_mib,
            gpu_model: None,
            only_model: None,
            cpu_milli: self.cpu_milli,
            memory_mib: self.memory_mib,
            runtime: self.runtime,
        }
    }

    /// Returns the total requested milli-GPUs.
    pub fn gpu_milli(&self) -> u64 {
        u64::from(self.devices) * u64::from(self.share_milli)
    }

    /// Returns the MiB needed on a GPU of the given model and total memory, or `None` if that GPU is unsuitable.
    pub(super) fn required_mib(&self, model: &str, memory_mib: u64) -> Option<u64> {
        let demand = self.demand();
        let need_mib = demand.memory_on(memory_mib);
        let is_enough = need_mib <= demand.allocatable_memory(memory_mib);
        (self.accepts(model) && is_enough).then_some(need_mib)
    }
}
