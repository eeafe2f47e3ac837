//! Decides whether a rank fits on a node next to the existing allocations, working directly from the run's spec.

use crate::allocations::{Allocation, Allocations};
use crate::quota_tree::QuotaTree;
use coordinator_admission::DeviceDescription;
use coordinator_core::nodes::Node;
use coordinator_core::runs::Run;
use coordinator_core::state::State;
use platform_spec::{NodeName, Policy, PoolName, WorkloadSpec};

/// The resources that one rank requests.
#[derive(Debug, Clone)]
pub struct RankRequest<'a> {
    run: &'a Run,
    spec: &'a WorkloadSpec,
    /// The target pool. Defaults to the run's first pool.
    pool: Option<&'a PoolName>,
    /// The policy's per-device GPU memory cap for the run's ML model.
    cap_mib: Option<u64>,
    /// Memory that must stay unallocated on a shared device, for the driver.
    driver_reserve_mib: u64,
    /// The GPU model that the request is restricted to, if any.
    only_model: Option<&'a str>,
}

impl<'a> RankRequest<'a> {
    pub fn new(run: &'a Run, policy: &Policy) -> Self {
        Self {
            run,
            spec: &run.spec,
            pool: run.spec.pool.as_ref(),
            cap_mib: run
                .spec
                .model
                .iter()
                .chain(&run.spec.accounting.attached_models)
                .filter_map(|model| cap_mib(policy, model))
                .min(),
            driver_reserve_mib: match run.spec.gpu_share_milli {
                Some(_) => policy.gpu_memory_reserve_mib,
                None => 0,
            },
            only_model: None,
        }
    }

    pub fn in_pool(self, pool: &'a PoolName) -> Self {
        Self {
            pool: Some(pool),
            ..self
        }
    }

    pub fn pool(&self) -> Option<&'a PoolName> {
        self.pool
    }

    /// Returns the run's request for its first pool, split by GPU model as in [`Self::split_by_model`].
    pub fn variants(state: &'a State, run: &'a Run) -> Vec<Self> {
        Self::new(run, state.policy()).split_by_model(state)
    }

    /// Returns a copy of the request for each acceptable GPU model if the pool has per-model quotas, else only `self`.
    pub fn split_by_model(self, state: &'a State) -> Vec<Self> {
        let request = self;
        let is_by_model = request.pool.is_some_and(|pool| {
            let mut tenants = state.tenants().values();
            tenants.any(|tenant| tenant.model_quotas.contains_key(pool))
        });
        if !is_by_model || request.devices() == 0 {
            return vec![request];
        }
        let mut models: Vec<&str> = state
            .nodes()
            .values()
            .filter(|node| Some(&node.description.pool) == request.pool)
            .flat_map(|node| &node.description.devices)
            .filter(|device| request.accepts(device))
            .map(|device| device.model.as_str())
            .collect();
        models.sort_unstable();
        models.dedup();
        let for_model = |model| Self {
            only_model: Some(model),
            ..request.clone()
        };
        models.into_iter().map(for_model).collect()
    }

    /// Returns which quotas apply: the pool total (`None`), and the request's GPU model if that has its own quotas.
    pub fn dimensions(&self, state: &State) -> Vec<Option<&'a str>> {
        let mut dimensions = vec![None];
        if let (Some(pool), Some(model)) = (self.pool, self.only_model)
            && QuotaTree::new(state.tenants(), pool, Some(model)).has_entries()
        {
            dimensions.push(Some(model));
        }
        dimensions
    }

    pub fn devices(&self) -> u64 {
        match self.spec.gpu_share_milli {
            Some(_) => 1,
            None => u64::from(self.spec.gpus.unwrap_or(0)),
        }
    }

    /// Returns the share of each device that quotas must have room for, in milli-GPUs.
    pub fn share_milli(&self) -> u64 {
        let counted = self.spec.accounting.share.map(|range| range.max_milli);
        u64::from(counted.or(self.spec.gpu_share_milli).unwrap_or(1000))
    }

    /// Returns the share that the rank holds of `device`: the larger of its compute share and its memory share.
    pub fn share_of(&self, device: &DeviceDescription) -> u64 {
        let Some(range) = self.spec.accounting.share else {
            return self.share_milli();
        };
        let limit = if self.spec.is_replacement() {
            self.share_milli()
        } else {
            999
        };
        let of_memory = self.memory_mib(device) * 1000 / device.memory_mib.max(1);
        of_memory.clamp(range.min_milli.into(), limit)
    }

    /// Returns the GPU memory that the rank needs on `device`, limited by the policy's cap for the run's ML model.
    pub fn memory_mib(&self, device: &DeviceDescription) -> u64 {
        let requested = match self.spec.gpu_memory_mib {
            Some(requested) => requested,
            None => {
                let allocatable = u128::from(self.allocatable_mib(device));
                let part = allocatable * u128::from(self.share_milli()) / 1000;
                u64::try_from(part).unwrap_or(u64::MAX)
            }
        };
        match self.cap_mib {
            Some(cap) if cap < requested => cap,
            _ => requested,
        }
    }

    /// Returns the device's memory minus the amount that must stay free for the GPU driver.
    pub fn allocatable_mib(&self, device: &DeviceDescription) -> u64 {
        device.memory_mib.saturating_sub(self.driver_reserve_mib)
    }

    pub fn cpu_milli(&self) -> u64 {
        self.spec.cpu_milli.unwrap_or(0)
    }

    pub fn node_memory_mib(&self) -> u64 {
        self.spec.memory_mib.unwrap_or(0)
    }

    pub fn total_milli(&self) -> u64 {
        self.devices() * self.share_milli() * u64::from(self.spec.nodes)
    }

    /// Whether the device has the requested GPU model, by full name or by family (the name without the memory size).
    pub fn accepts(&self, device: &DeviceDescription) -> bool {
        self.only_model
            .is_none_or(|only_model| device.model == only_model)
            && self.accepts_model(&device.model)
    }

    /// Whether a GPU model name matches the requested name or family.
    pub fn accepts_model(&self, model: &str) -> bool {
        let Some(requested) = &self.spec.gpu_model else {
            return true;
        };
        let (requested, model) = (requested.to_lowercase(), model.to_lowercase());
        model == requested || model.starts_with(&format!("{requested}-"))
    }

    /// Returns why the node cannot host the rank regardless of free capacity.
    pub fn ineligibility_reason(&self, node: &Node) -> Option<&'static str> {
        let runtime = match self.spec.image {
            Some(_) => "docker",
            None => "process",
        };
        if !node.is_ready() {
            Some("node is not ready")
        } else if Some(&node.description.pool) != self.pool {
            Some("node is in another pool")
        } else if !node.description.runtimes.contains(runtime) {
            Some("node does not support the runtime")
        } else if !(self.spec.launch.data.is_empty() && self.spec.launch.volumes.is_empty())
            && node.provisioned.is_none()
            && !node
                .description
                .runtimes
                .contains(&format!("{runtime}+data"))
        {
            Some("agent is too old for data sets and volumes")
        } else {
            None
        }
    }

    /// Whether the device is usable and has enough free share and memory.
    pub fn fits_device(
        &self,
        node: &NodeName,
        device: &DeviceDescription,
        allocations: &Allocations<'_>,
    ) -> bool {
        let (share, memory) = allocations.device_usage(node, &device.id);
        self.accepts(device)
            && !allocations.is_withheld(node, &device.id)
            && !allocations.is_closed_to(self.run, node, Some(&device.id))
            && self.share_of(device) <= self.share_milli()
            && share + self.share_of(device) <= 1000
            && memory + self.memory_mib(device) <= self.allocatable_mib(device)
    }

    /// Whether the node has enough free CPU and memory. A provisioned node must be empty.
    pub fn fits_host(&self, node: &Node, allocations: &Allocations<'_>) -> bool {
        let (cpu, memory) = allocations.node_usage(&node.description.name);
        let is_empty = allocations.on_node(&node.description.name).is_empty();
        (is_empty || node.provisioned.is_none())
            && !allocations.is_closed_to(self.run, &node.description.name, None)
            && cpu + self.cpu_milli() <= node.description.cpu_milli
            && memory + self.node_memory_mib() <= node.description.memory_mib
    }

    pub fn fits(&self, node: &Node, allocations: &Allocations<'_>) -> bool {
        let fitting_devices = node
            .description
            .devices
            .iter()
            .filter(|device| self.fits_device(&node.description.name, device, allocations))
            .count();
        self.ineligibility_reason(node).is_none()
            && self.fits_host(node, allocations)
            && fitting_devices as u64 >= self.devices()
    }

    pub fn fitting_nodes<'s>(
        &self,
        state: &'s State,
        allocations: &Allocations<'_>,
    ) -> Vec<&'s NodeName> {
        state
            .nodes()
            .values()
            .filter(|node| self.fits(node, allocations))
            .map(|node| &node.description.name)
            .collect()
    }

    /// Returns the allocation that results from placing the rank on `devices`.
    pub fn allocation<'d>(
        &self,
        run: &Run,
        devices: impl IntoIterator<Item = &'d DeviceDescription>,
    ) -> Allocation {
        let devices: Vec<&DeviceDescription> = devices.into_iter().collect();
        Allocation {
            run: run.id,
            models: devices
                .iter()
                .map(|device| (device.model.clone(), self.share_of(device)))
                .collect(),
            devices: devices
                .into_iter()
                .map(|device| {
                    (
                        device.id.clone(),
                        self.share_of(device),
                        self.memory_mib(device),
                    )
                })
                .collect(),
            cpu_milli: self.cpu_milli(),
            memory_mib: self.node_memory_mib(),
        }
    }
}

/// Returns an ML model's GPU memory cap: the entry with its name, or else the longest matching `prefix*` pattern.
fn cap_mib(policy: &Policy, model: &str) -> Option<u64> {
    if let Some(cap) = policy.gpu_memory_caps_mib.get(model) {
        return Some(*cap);
    }
    let mut longest: Option<(usize, u64)> = None;
    for (pattern, cap) in &policy.gpu_memory_caps_mib {
        let Some(prefix) = pattern.strip_suffix('*') else {
            continue;
        };
        if model.starts_with(prefix) && longest.is_none_or(|(length, _)| prefix.len() > length) {
            longest = Some((prefix.len(), *cap));
        }
    }
    longest.map(|(_, cap)| cap)
}
