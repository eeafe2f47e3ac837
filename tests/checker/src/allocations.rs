//! Recomputes which GPUs, CPU and memory each run holds, from the ranks of active attempts.

use crate::advance_reservations;
use crate::quota_tree::QuotaTree;
use coordinator_core::runs::{Run, RunPhase};
use coordinator_core::state::State;
use platform_spec::{DeviceId, NodeName, PoolName, RankPhase, RunId, TenantName};
use std::collections::BTreeMap;

/// The resources allocated to one rank on its node.
#[derive(Debug, Clone)]
pub struct Allocation {
    pub run: RunId,
    /// Share (milli-GPUs) and memory (MiB) on each device.
    pub devices: Vec<(DeviceId, u64, u64)>,
    /// Allocated milli-GPUs by GPU model.
    pub models: Vec<(String, u64)>,
    pub cpu_milli: u64,
    pub memory_mib: u64,
}

/// The total allocation of a run.
#[derive(Debug, Clone)]
struct RunUsage {
    tenant: TenantName,
    pool: Option<PoolName>,
    milli: u64,
    models: Vec<(String, u64)>,
}

/// All allocations, indexed by node and by run.
#[derive(Debug, Clone)]
pub struct Allocations<'a> {
    state: &'a State,
    by_node: BTreeMap<NodeName, Vec<Allocation>>,
    by_run: BTreeMap<RunId, RunUsage>,
    /// The first and last time at which a further run would be placed.
    starts_us: (u64, u64),
}

impl<'a> Allocations<'a> {
    /// Collects the allocations of all ranks that have not ended.
    pub fn from_state(state: &'a State) -> Self {
        let mut allocations = Self {
            state,
            by_node: BTreeMap::new(),
            by_run: BTreeMap::new(),
            starts_us: (state.time_us(), state.time_us()),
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

    /// Returns a copy without the allocations of `runs`.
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

    pub fn for_starts_between(self, first_us: u64, last_us: u64) -> Self {
        Self {
            starts_us: (first_us, last_us),
            ..self
        }
    }

    /// Whether an advance reservation keeps the run off a device, or off the entire node if `device` is `None`.
    pub fn is_closed_to(&self, run: &Run, node: &NodeName, device: Option<&DeviceId>) -> bool {
        advance_reservations::is_closed(self.state, run, self.starts_us, node, device)
    }

    pub fn on_node(&self, node: &NodeName) -> &[Allocation] {
        self.by_node.get(node).map_or(&[], Vec::as_slice)
    }

    /// Returns the allocated share (milli-GPUs) and memory (MiB) of a device.
    pub fn device_usage(&self, node: &NodeName, device: &DeviceId) -> (u64, u64) {
        self.on_node(node)
            .iter()
            .flat_map(|allocation| &allocation.devices)
            .filter(|(held, _, _)| held == device)
            .fold((0, 0), |(share, memory), (_, more_share, more_memory)| {
                (share + more_share, memory + more_memory)
            })
    }

    /// Returns the allocated CPU (millicores) and memory (MiB) of a node.
    pub fn node_usage(&self, node: &NodeName) -> (u64, u64) {
        self.on_node(node)
            .iter()
            .fold((0, 0), |(cpu, memory), allocation| {
                (cpu + allocation.cpu_milli, memory + allocation.memory_mib)
            })
    }

    /// Returns the milli-GPUs that a tenant and its descendants use in a pool, optionally of one GPU model.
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

    /// Returns the total milli-GPUs allocated to a run.
    pub fn run_milli(&self, run: RunId) -> u64 {
        self.by_run.get(&run).map_or(0, |held| held.milli)
    }

    /// Whether the run holds any device of this GPU model.
    pub fn holds_model(&self, run: RunId, model: &str) -> bool {
        self.by_run
            .get(&run)
            .is_some_and(|held| held.models.iter().any(|(held, _)| held == model))
    }

    /// Whether a fault makes the device unschedulable.
    pub fn is_withheld(&self, node: &NodeName, device: &DeviceId) -> bool {
        let faults = self.state.nodes().get(node).map(|node| &node.faults);
        let mut faults = faults.into_iter().flatten();
        faults.any(|known| known.fault.device.as_ref() == Some(device) && known.blocks_placement())
    }

    /// Returns the unallocated milli-GPUs on the ready nodes of a pool, optionally of one GPU model.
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

/// The allocations after a plan's placements are applied.
pub struct AppliedPlacements<'a> {
    pub allocations: Allocations<'a>,
    /// The placed runs, and whether each borrows quota.
    pub runs: BTreeMap<RunId, bool>,
    /// For each placed run, the index of the chosen pool in its pool list.
    pub choices: BTreeMap<RunId, usize>,
}

impl<'a> AppliedPlacements<'a> {
    pub fn with_preemptors_only(&self, state: &State) -> Allocations<'a> {
        let is_preemptor = |run: &RunId| state.runs().get(run).is_some_and(|run| run.has_claim);
        let others = self.runs.keys().filter(|run| !is_preemptor(run));
        self.allocations.without(others)
    }

    /// Whether the run was placed in `pool`.
    pub fn is_in(&self, run: &Run, pool: &PoolName) -> bool {
        self.choices
            .get(&run.id)
            .is_some_and(|choice| run.spec.pools().nth(*choice) == Some(pool))
    }
}
