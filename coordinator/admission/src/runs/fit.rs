//! Checks whether a rank (the part of a run on one node) fits on a node, either now or if the node were empty.

use crate::error::Rejection;
use crate::format::gpus;
use crate::hardware::{DeviceDescription, NodeDescription};
use platform_spec::{Policy, PoolName, RankDemand, WorkloadSpec};

/// Why a run does not fit on a node. Only the first unmet requirement is reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Shortfall {
    /// The node is lost, cordoned or draining.
    NotReady,
    /// The node does not support the run's runtime (`process` or `docker`).
    Runtime,
    /// The node has no device of the requested GPU model.
    Model,
    /// No device of the requested GPU model has enough memory.
    DeviceMemory,
    /// Too few devices have enough free capacity.
    Devices,
    /// The rank would fit if shared GPUs did not reserve some memory for the GPU driver.
    DriverReserve,
    Cpu,
    Memory,
}

impl Shortfall {
    /// Returns a short description, as in `3 of 4 nodes: GPUs exhausted`.
    pub fn description(self) -> &'static str {
        match self {
            Self::NotReady => "not ready (cordoned, draining, lost or unfit)",
            Self::Runtime => "runtime not offered",
            Self::Model => "model mismatch",
            Self::DeviceMemory => "GPU memory exhausted",
            Self::Devices => "GPUs exhausted",
            Self::DriverReserve => "GPU memory exhausted but for the driver's reserve",
            Self::Cpu => "CPU exhausted",
            Self::Memory => "memory exhausted",
        }
    }
}

/// Checks that a rank (one node's part of a run) fits, given the node's free devices and reserved CPU and memory.
pub fn fits(
    description: &NodeDescription,
    demand: &RankDemand,
    is_free: impl Fn(usize) -> bool,
    cpu_reserved_milli: u64,
    memory_reserved_mib: u64,
) -> Result<(), Shortfall> {
    if !description.runtimes.contains(demand.runtime) {
        return Err(Shortfall::Runtime);
    }
    if demand.devices > 0 {
        let (mut matching, mut large_enough, mut free) = (0, 0, 0);
        for (position, device) in description.devices.iter().enumerate() {
            if !demand.accepts(&device.model) {
                continue;
            }
            matching += 1;
            if demand.memory_on(device.memory_mib) > demand.allocatable_memory(device.memory_mib) {
                continue;
            }
            large_enough += 1;
            free += u32::from(is_free(position));
        }
        if matching == 0 {
            return Err(Shortfall::Model);
        }
        if large_enough == 0 {
            return Err(Shortfall::DeviceMemory);
        }
        if free < demand.devices {
            return Err(Shortfall::Devices);
        }
    }
    if cpu_reserved_milli.saturating_add(demand.cpu_milli) > description.cpu_milli {
        return Err(Shortfall::Cpu);
    }
    if memory_reserved_mib.saturating_add(demand.memory_mib) > description.memory_mib {
        return Err(Shortfall::Memory);
    }
    Ok(())
}

/// Rejects a run that would not fit even in an empty pool. The rejection states the largest request that would fit.
pub fn check_ever_fits(
    policy: &Policy,
    pool: &PoolName,
    shapes: &[(&NodeDescription, u32)],
    spec: &WorkloadSpec,
    demand: &RankDemand,
) -> Result<(), Rejection> {
    let mut fitting = 0_u32;
    let mut shortfalls: Vec<Shortfall> = Vec::new();
    for (shape, count) in shapes {
        match fits(shape, demand, |_| true, 0, 0) {
            Ok(()) => fitting = fitting.saturating_add(*count),
            Err(shortfall) => shortfalls.push(shortfall),
        }
    }
    if fitting >= spec.nodes {
        return Ok(());
    }
    if fitting > 0 {
        return Err(Rejection::refused(format!(
            "{} nodes are asked for, and pool {pool} has {fitting} that can hold a member",
            spec.nodes
        ))
        .allowed(format!("up to --nodes {fitting}")));
    }
    // Base the error on the node that came closest to fitting, that is, passed the most checks.
    let closest = shortfalls
        .iter()
        .max()
        .copied()
        .unwrap_or(Shortfall::Devices);
    // Keep the old error text for releases and multi-pool runs, because it is stored in the replicated state.
    let is_message_stored = spec.serving.is_some() || !spec.fallback_pools.is_empty();
    let would_fit = |runtime| {
        let demand = RankDemand {
            runtime,
            ..demand.clone()
        };
        let mut shapes = shapes.iter();
        shapes.any(|(shape, _)| fits(shape, &demand, |_| true, 0, 0).is_ok())
    };
    if closest > Shortfall::Runtime
        && !is_message_stored
        && ["process", "docker"].into_iter().any(would_fit)
    {
        return Err(Rejection::refused(format!(
            "no node of pool {pool} that could hold it offers the {} runtime",
            demand.runtime
        ))
        .hint(missing_runtime_hint(policy, shapes, spec)));
    }
    let matching = || {
        shapes
            .iter()
            .flat_map(|(shape, _)| &shape.devices)
            .filter(|device| demand.accepts(&device.model))
    };
    Err(match closest {
        Shortfall::Runtime | Shortfall::NotReady => Rejection::refused(format!(
            "no node of pool {pool} offers the {} runtime",
            demand.runtime
        ))
        .hint(missing_runtime_hint(policy, shapes, spec)),
        Shortfall::Model => Rejection::refused(format!("pool {pool} has no GPUs"))
            .allowed("--gpus 0")
            .hint("choose a pool with GPUs: platform pools list"),
        Shortfall::DeviceMemory => too_much_memory(pool, demand, matching()),
        Shortfall::Devices | Shortfall::DriverReserve => {
            let largest = shapes
                .iter()
                .map(|(shape, _)| {
                    shape
                        .devices
                        .iter()
                        .filter(|device| {
                            demand.accepts(&device.model)
                                && demand.memory_on(device.memory_mib)
                                    <= demand.allocatable_memory(device.memory_mib)
                        })
                        .count()
                })
                .max()
                .unwrap_or(0);
            Rejection::refused(format!(
                "{} GPUs on one node are asked for, and the largest node of pool {pool} has {largest} that match",
                gpus(demand.gpu_milli())
            ))
            .allowed(format!("up to --gpus {largest}"))
            .hint("request fewer GPUs, or use several nodes with --nodes N")
        }
        Shortfall::Cpu => {
            let largest = shapes
                .iter()
                .map(|(shape, _)| shape.cpu_milli)
                .max()
                .unwrap_or(0);
            Rejection::refused(format!(
                "{} CPUs are asked for, and the largest node of pool {pool} has {}",
                gpus(demand.cpu_milli),
                gpus(largest)
            ))
            .allowed(format!("up to --cpus {}", gpus(largest)))
        }
        Shortfall::Memory => {
            let largest = shapes
                .iter()
                .map(|(shape, _)| shape.memory_mib)
                .max()
                .unwrap_or(0);
            Rejection::refused(format!(
                "{} MiB of memory are asked for, and the largest node of pool {pool} has {largest} MiB",
                demand.memory_mib
            ))
            .allowed(format!("up to --memory {largest}M"))
        }
    })
}

/// Returns the hint for a pool in which no node supports the run's runtime.
fn missing_runtime_hint(
    policy: &Policy,
    shapes: &[(&NodeDescription, u32)],
    spec: &WorkloadSpec,
) -> &'static str {
    let offers = |runtime: &str| {
        let mut shapes = shapes.iter();
        shapes.any(|(shape, _)| shape.runtimes.contains(runtime))
    };
    // Users choose the image of a service, as they do for a run.
    match (
        spec.serving.filter(|_| spec.launch.http.is_none()),
        &spec.image,
    ) {
        (Some(_), None) => {
            "ask an administrator to set an image for served models: platform policy set --serving image.default=IMAGE"
        }
        (Some(_), Some(_)) => {
            "choose another pool; the policy sets the images for served models: platform policy show"
        }
        (None, None) if offers("docker") => {
            "the pool runs only containers: add --image IMAGE, or ask an administrator to set a default: \
             platform policy set --default-image IMAGE"
        }
        (None, Some(_)) if spec.image == policy.default_image => {
            "the policy sets a default image, so every run needs a container (platform policy show): choose \
             another pool"
        }
        (None, Some(_)) if offers("process") && policy.default_image.is_none() => {
            "leave out --image to use the process runtime, or choose another pool"
        }
        (None, _) => "choose another pool: platform pools list",
    }
}

/// Builds the rejection for a GPU memory request that no matching device can satisfy.
fn too_much_memory<'a>(
    pool: &PoolName,
    demand: &RankDemand,
    matching: impl Iterator<Item = &'a DeviceDescription>,
) -> Rejection {
    let largest_mib = matching.map(|device| device.memory_mib).max().unwrap_or(0);
    let allocatable_mib = largest_mib.saturating_sub(demand.gpu_memory_reserve_mib);
    if demand.memory_share.is_some() && demand.memory_on(largest_mib) <= allocatable_mib {
        return Rejection::refused(format!(
            "its GPU memory counts as {} GPUs in pool {pool}, which is more than the tenant may use in one of its pools",
            gpus(demand.dominant_share_on(largest_mib).into())
        ))
        .hint("request less with --gpu-memory, or name only one pool");
    }

    let requested = match demand.gpu_memory_mib {
        Some(requested_mib) => format!("{requested_mib} MiB of GPU memory are asked for"),
        None => "a part of a GPU is asked for".to_owned(),
    };
    let largest = format!("the largest GPU of pool {pool} has {largest_mib} MiB");
    if allocatable_mib == largest_mib {
        return Rejection::refused(format!("{requested}, and {largest}"))
            .allowed(format!("up to --gpu-memory {largest_mib}M"));
    }
    let rejection = Rejection::refused(format!(
        "{requested}, and {largest}, of which {} MiB are kept for the driver where runs share it",
        demand.gpu_memory_reserve_mib
    ));
    let full_gpu = "a whole GPU, and all of its memory, with --gpus 1";
    match allocatable_mib {
        0 => rejection.allowed(full_gpu),
        _ => rejection.allowed(format!(
            "up to --gpu-memory {allocatable_mib}M, or {full_gpu}"
        )),
    }
}
