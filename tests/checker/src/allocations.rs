//! Who holds what, summed anew from the members of live attempts.

use crate::quota_tree::QuotaTree;
use coordinator_core::runs::{Run, RunPhase};
use coordinator_core::state::State;
use platform_spec::{DeviceId, NodeName, PoolName, RankPhase, RunId, TenantName};
use std::collections::BTreeMap;

/// What one member holds of its node.
#[derive(Debug, Clone)]
pub struct Allocation {
    pub run: RunId,
    /// Thousandths and MiB of each device.
    pub devices: Vec<(DeviceId, u64, u64)>,
    /// Thousandths by device model, as granted.
    pub models: Vec<(String, u64)>,
    pub cpu_milli: u64,
    pub memory_mib: u64,
}

/// What a run holds altogether.
#[derive(Debug, Clone)]
struct RunUsage {
    tenant: TenantName,
    pool: Option<PoolName>,
    milli: u64,
    models: Vec<(String, u64)>,
}

/// Every holding, by node and by run.
#[derive(Debug, Clone)]
pub struct Allocations<'a> {
    state: &'a State,
    by_node: BTreeMap<NodeName, Vec<Allocation>>,
    by_run: BTreeMap<RunId, RunUsage>,
}

impl<'a> Allocations<'a> {
    /// What the live members of the state hold.
    pub fn from_state(state: &'a State) -> Self {
        let mut allocations = Self {
            state,
            by_node: BTreeMap::new(),
            by_run: BTreeMap::new(),
        };
        for run in state.runs().values() {
            let Some(attempt) = run
                .attempts
                .last()
                .filter(|_| run.phase == RunPhase::Active)
            else {
                continue;
            };
            for rank in &attempt.members {
                if rank.phase == RankPhase::Ended {
                    continue;
                }
                let devices = rank
                    .devices
                    .iter()
                    .map(|grant| {
                        let share_milli = u64::from(grant.share_milli);
                        (grant.device.clone(), share_milli, grant.memory_mib)
                    })
                    .collect();
                let models = rank
                    .devices
                    .iter()
                    .map(|grant| (grant.model.clone(), u64::from(grant.share_milli)))
                    .collect();
                let allocation = Allocation {
                    run: run.id,
                    devices,
                    models,
                    cpu_milli: rank.cpu_milli,
                    memory_mib: rank.memory_mib,
                };
                allocations.add(rank.node.clone(), allocation);
            }
        }
        allocations
    }

    /// Writes down one more holding.
    pub fn add(&mut self, node: NodeName, allocation: Allocation) {
        if let Some(run) = self.state.runs().get(&allocation.run) {
            let usage = self.by_run.entry(run.id).or_insert_with(|| RunUsage {
                tenant: run.tenant.clone(),
                pool: self
                    .state
                    .nodes()
                    .get(&node)
                    .map(|node| node.description.pool.clone()),
                milli: 0,
                models: Vec::new(),
            });
            usage.models.extend(allocation.models.iter().cloned());
            usage.milli += allocation
                .devices
                .iter()
                .map(|(_, share, _)| share)
                .sum::<u64>();
        }
        self.by_node.entry(node).or_default().push(allocation);
    }

    /// The books without these runs.
    pub fn without<'b>(&self, runs: impl IntoIterator<Item = &'b RunId>) -> Self {
        let mut rest = self.clone();
        for run in runs {
            rest.by_run.remove(run);
            for node_allocations in rest.by_node.values_mut() {
                node_allocations.retain(|allocation| allocation.run != *run);
            }
        }
        rest
    }

    /// What is held on a node.
    pub fn on_node(&self, node: &NodeName) -> &[Allocation] {
        self.by_node.get(node).map_or(&[], Vec::as_slice)
    }

    /// Thousandths and MiB of one device that are held.
    pub fn device_usage(&self, node: &NodeName, device: &DeviceId) -> (u64, u64) {
        self.on_node(node)
            .iter()
            .flat_map(|allocation| &allocation.devices)
            .filter(|(held, _, _)| held == device)
            .fold((0, 0), |(share, memory), (_, more_share, more_memory)| {
                (share + more_share, memory + more_memory)
            })
    }

    /// CPU and memory of a node that are reserved.
    pub fn node_usage(&self, node: &NodeName) -> (u64, u64) {
        self.on_node(node)
            .iter()
            .fold((0, 0), |(cpu, memory), allocation| {
                (cpu + allocation.cpu_milli, memory + allocation.memory_mib)
            })
    }

    /// What a tenant and all below it hold in a pool, of one model or of all.
    pub fn used_milli(&self, tenant: &TenantName, pool: &PoolName, model: Option<&str>) -> u64 {
        let tree = QuotaTree::new(self.state.tenants(), pool, None);
        self.by_run
            .values()
            .filter(|held| held.pool.as_ref() == Some(pool) && tree.is_below(&held.tenant, tenant))
            .map(|held| match model {
                None => held.milli,
                Some(model) => {
                    let of_model = held.models.iter().filter(|(held, _)| held == model);
                    of_model.map(|(_, milli)| milli).sum()
                }
            })
            .sum()
    }

    /// What a run holds altogether.
    pub fn run_milli(&self, run: RunId) -> u64 {
        self.by_run.get(&run).map_or(0, |held| held.milli)
    }

    /// Whether a run holds anything of a model.
    pub fn holds_model(&self, run: RunId, model: &str) -> bool {
        self.by_run
            .get(&run)
            .is_some_and(|held| held.models.iter().any(|(held, _)| held == model))
    }

    /// Whether a fault keeps a device from everybody.
    pub fn is_withheld(&self, node: &NodeName, device: &DeviceId) -> bool {
        let faults = self.state.nodes().get(node).map(|node| &node.faults);
        let mut faults = faults.into_iter().flatten();
        faults.any(|known| known.fault.device.as_ref() == Some(device) && known.blocks_placement())
    }

    /// Thousandths of devices on ready nodes of a pool that nobody holds, of one model or of all.
    pub fn idle_milli(&self, pool: &PoolName, model: Option<&str>) -> u64 {
        self.state
            .nodes()
            .values()
            .filter(|node| node.is_ready() && node.description.pool == *pool)
            .flat_map(|node| {
                let name = &node.description.name;
                let devices = node.description.devices.iter();
                let devices = devices
                    .filter(|device| model.is_none_or(|model| device.model == model))
                    .filter(|device| !self.is_withheld(name, &device.id));
                devices.map(move |device| self.device_usage(name, &device.id).0)
            })
            .map(|held| 1000_u64.saturating_sub(held))
            .sum()
    }
}

/// What is held once the placements are made.
pub struct AppliedPlacements<'a> {
    pub allocations: Allocations<'a>,
    /// Runs that were given devices, and whether they borrow.
    pub runs: BTreeMap<RunId, bool>,
    /// In which of the pools that they name, counted from 0.
    pub choices: BTreeMap<RunId, usize>,
}

impl<'a> AppliedPlacements<'a> {
    /// What is held when those who have a claim were given devices and nobody else was yet.
    pub fn with_preemptors_only(&self, state: &State) -> Allocations<'a> {
        let is_preemptor = |run: &RunId| state.runs().get(run).is_some_and(|run| run.has_claim);
        let others = self.runs.keys().filter(|run| !is_preemptor(run));
        self.allocations.without(others)
    }

    /// Whether a run was given devices in this pool.
    pub fn is_in(&self, run: &Run, pool: &PoolName) -> bool {
        self.choices
            .get(&run.id)
            .is_some_and(|choice| run.spec.pools().nth(*choice) == Some(pool))
    }
}
