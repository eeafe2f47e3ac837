//! Measures placement decisions per second of `Inventory` alone, by filling clusters of three sizes with fractional,
//! single-GPU, full-node and multi-node requests. Also times the placement of one 4,096-GPU run.

use coordinator_admission::{DeviceDescription, DeviceTopology, NodeDescription};
use coordinator_core::nodes::Node;
use coordinator_scheduler::placement::{Inventory, Mix, Shape};
use platform_benches::print;
use platform_spec::{DeviceId, NodeName, PoolName};
use serde_json::json;
use std::collections::BTreeSet;
use std::time::Instant;

const GPUS_PER_NODE: u32 = 8;
const SIZES: [usize; 3] = [1_000, 10_000, 50_000];

fn main() -> anyhow::Result<()> {
    for nodes in SIZES {
        let pool = PoolName::default_pool();
        let cluster = (0..nodes).map(node).collect::<anyhow::Result<Vec<_>>>()?;
        for mix_is_known in [false, true] {
            let started = Instant::now();
            let mut inventory = Inventory::of_nodes(&pool, &cluster);
            let built = started.elapsed();
            let started = Instant::now();
            if mix_is_known {
                let mut mix = Mix::new();
                for (shape, ranks) in MIX.iter().map(request_shape) {
                    mix.observe(&shape, ranks as u64);
                }
                inventory.learn(&mix);
            }
            let learnt = started.elapsed();
            let gang = shape(GPUS_PER_NODE, 1_000);
            let started = Instant::now();
            let ranks = inventory.take(&gang, 512);
            let gang_elapsed = started.elapsed();
            anyhow::ensure!(ranks.is_some(), "4,096 GPUs should fit an empty cluster");
            if let Some(ranks) = ranks {
                inventory.deallocate(&gang, &ranks);
            }
            let started = Instant::now();
            let (decisions, placed_milli) = fill(&mut inventory, nodes);
            let filled = started.elapsed();
            let capacity_milli = nodes as f64 * f64::from(GPUS_PER_NODE) * 1_000.0;
            print(
                "placement",
                decisions as f64 / filled.as_secs_f64(),
                "decisions/s",
                "at or above 100000 at 10,000 nodes; the gang below 50 ms",
                json!({
                    "nodes": nodes,
                    "mix_is_known": mix_is_known,
                    "decisions": decisions,
                    "us_per_decision": filled.as_secs_f64() * 1e6 / decisions as f64,
                    "allocated_pct": 100.0 * placed_milli as f64 / capacity_milli,
                    "gang_of_4096_gpus_ms": gang_elapsed.as_secs_f64() * 1e3,
                    "build_ms": built.as_secs_f64() * 1e3,
                    "learn_ms": learnt.as_secs_f64() * 1e3,
                }),
            );
        }
    }
    Ok(())
}

/// GPUs per rank, share of each GPU in thousandths, and number of ranks.
type GpuRequest = (u32, u32, usize);

/// The GPU requests that the benchmark cycles through to fill a cluster.
const MIX: [GpuRequest; 16] = [
    (1, 500, 1),
    (1, 1_000, 1),
    (1, 250, 1),
    (2, 1_000, 1),
    (1, 750, 1),
    (1, 1_000, 1),
    (8, 1_000, 1),
    (1, 500, 1),
    (1, 300, 1),
    (1, 1_000, 1),
    (4, 1_000, 1),
    (1, 200, 1),
    (8, 1_000, 4),
    (1, 1_000, 1),
    (1, 500, 1),
    (1, 100, 1),
];

fn request_shape((gpus, share_milli, ranks): &GpuRequest) -> (Shape, usize) {
    (shape(*gpus, *share_milli), *ranks)
}

fn shape(devices: u32, share_milli: u32) -> Shape {
    Shape {
        devices,
        share_milli,
        gpu_memory_mib: None,
        gpu_memory_ceiling_mib: None,
        gpu_memory_reserve_mib: 0,
        gpu_models: Vec::new(),
        only_model: None,
        memory_share: None,
        cpu_milli: u64::from(devices) * u64::from(share_milli) * 8,
        memory_mib: u64::from(devices) * u64::from(share_milli) * 48,
        runtime: "process",
    }
}

/// Requests GPUs until the total reaches the cluster's capacity. Returns the decision count and the milli-GPUs placed.
fn fill(inventory: &mut Inventory, nodes: usize) -> (u64, u64) {
    let capacity_milli = nodes as u64 * u64::from(GPUS_PER_NODE) * 1_000;
    let shapes: Vec<(Shape, usize)> = MIX.iter().map(request_shape).collect();
    let (mut decisions, mut requested_milli, mut placed_milli) = (0, 0, 0);
    for (shape, ranks) in shapes.iter().cycle() {
        if requested_milli >= capacity_milli {
            break;
        }
        let milli = shape.gpu_milli() * *ranks as u64;
        requested_milli += milli;
        decisions += 1;
        if inventory.take(shape, *ranks).is_some() {
            placed_milli += milli;
        }
    }
    (decisions, placed_milli)
}

fn node(number: usize) -> anyhow::Result<Node> {
    Ok(Node::new(NodeDescription {
        name: NodeName::new(&format!("node-{number:05}"))?,
        pool: PoolName::default_pool(),
        boot_id: String::new(),
        devices: (0..GPUS_PER_NODE)
            .map(|index| DeviceDescription {
                id: DeviceId(format!("GPU-{number}-{index}").into()),
                index,
                model: "A100-80G".to_owned(),
                memory_mib: 81_920,
                simulated: true,
                wiring: DeviceTopology::default(),
            })
            .collect(),
        cpu_milli: 96_000,
        memory_mib: 524_288,
        runtimes: BTreeSet::from(["process".to_owned()]),
        agent_version: String::new(),
        rack: None,
        gang_address: None,
        address: None,
    }))
}
