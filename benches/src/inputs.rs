//! Benchmark fixtures: a minimal run spec and 8-GPU nodes.

use coordinator_admission::NodeDescription;
use platform_spec::WorkloadSpec;
use serde_json::json;

pub const GPUS_PER_NODE: u32 = 8;

/// Returns a run spec without resource requests.
pub fn spec() -> anyhow::Result<WorkloadSpec> {
    Ok(serde_json::from_value(json!({
        "name": "bench", "command": ["true"], "environment": {}, "nodes": 1,
        "tags": {"team": "bench"}, "priority": 0, "retries": 0,
    }))?)
}

pub fn node(number: usize) -> anyhow::Result<NodeDescription> {
    let devices: Vec<_> = (0..GPUS_PER_NODE)
        .map(|index| {
            json!({
                "id": format!("node-{number}-gpu-{index}"), "index": index, "model": "A100-80G",
                "memory_mib": 81_920, "simulated": true,
            })
        })
        .collect();
    Ok(serde_json::from_value(json!({
        "name": format!("node-{number}"), "pool": "default", "boot_id": "boot", "devices": devices,
        "cpu_milli": 128_000, "memory_mib": 1 << 20, "runtimes": ["process"],
        "agent_version": "0.1.0",
    }))?)
}
