//! What benches feed the state with: the smallest run, and nodes of eight GPUs.

use coordinator_admission::NodeDescription;
use platform_spec::WorkloadSpec;
use serde_json::json;

/// GPUs of each node.
pub const GPUS_PER_NODE: u32 = 8;

/// A run that asks for nothing yet.
pub fn spec() -> anyhow::Result<WorkloadSpec> {
    Ok(serde_json::from_value(json!({
        "name": "bench", "command": ["true"], "environment": {}, "nodes": 1,
        "tags": {"team": "bench"}, "priority": 0, "retries": 0,
    }))?)
}

/// A node, by its number.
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
