//! Nodes, their devices, and the pools they serve.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The nodes of the platform.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NodeList {
    /// Nodes, by name.
    pub nodes: Vec<NodeView>,
}

/// A node: a machine with an agent.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(remote = "NodeView")]
pub struct NodeView {
    /// Name of the node.
    pub name: String,
    /// Pool to which it belongs.
    pub pool: String,
    /// Rack in which it stands, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rack: Option<String>,
    /// Address at which other nodes reach the private networks of distributed runs in containers. Absent: such runs use
    /// the network of the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gang_address: Option<String>,
    /// `ready`, `unfit` (a fault keeps new runs away), `cordoned`, `draining` or `lost` (its agent does not answer).
    pub state: String,
    /// Why it is not `ready`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Its GPUs and how they are used.
    pub devices: Vec<DeviceView>,
    /// CPU of the node, in thousandths of a core.
    pub cpu_milli: u64,
    /// CPU that runs have reserved, in thousandths of a core.
    pub cpu_reserved_milli: u64,
    /// Memory of the node, in MiB.
    pub memory_mib: u64,
    /// Memory that runs have reserved, in MiB.
    pub memory_reserved_mib: u64,
    /// Ids of the runs on this node.
    pub runs: Vec<String>,
    /// Version of its agent.
    pub agent_version: String,
    /// Versions of the NVIDIA driver and its CUDA. Absent: there is no driver, or the agent has not connected since the
    /// coordinator started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub driver_version: Option<String>,
    /// How it can start runs: `process`, `docker`.
    pub runtimes: Vec<String>,
    /// Milliseconds since its agent last answered. Absent: it has not connected since the coordinator started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub heard_ago_ms: Option<u64>,
    /// Faults of the node and its devices, and what is done about them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub faults: Vec<FaultView>,
    /// Processes that use its GPUs and belong to no run.
    #[serde(default)]
    pub off_platform: Vec<String>,
    /// Whether its GPUs are simulated.
    pub simulated: bool,
}
platform_spec::serialize_both_names!(NodeView: heard_ago_ms as "heartbeat_age_ms");

/// A fault of a node or of one of its devices.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FaultView {
    /// Index of the device on its node. Absent: the fault concerns the whole node, or the device is gone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub device_index: Option<u32>,
    /// Id of the device. Absent: the fault concerns the whole node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub device: Option<String>,
    /// Name of the fault, as in `fault_responses` of the policy.
    pub name: String,
    /// What was seen, and how to repair it.
    pub words: String,
    /// `notify`, `avoid`, `quarantine` or `cordon`. `released`: an operator has allowed runs on the device again.
    pub response: String,
    /// When it was first seen.
    pub since_us: u64,
}

/// A GPU, or a MIG instance of one.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct DeviceView {
    /// Id of the device, by which its driver knows it.
    pub id: String,
    /// Index on its node.
    pub index: u32,
    /// GPU model.
    pub model: String,
    /// Memory of the device, in MiB.
    pub memory_mib: u64,
    /// Memory that runs were granted, in MiB.
    pub memory_allocated_mib: u64,
    /// Part of the device that runs were granted, in thousandths.
    pub share_allocated_milli: u32,
    /// Whether a fault keeps new runs away from it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub withheld: bool,
    /// Whether its driver does not answer, so that its condition is not known.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unknown: bool,
    /// Whether it is simulated.
    pub simulated: bool,
    /// Devices of a node with the same number are connected by NVLink.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nvlink_island: Option<u32>,
    /// Devices of a node with the same number share a PCIe switch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pcie_switch: Option<u32>,
    /// NUMA node of the device.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub numa_node: Option<u32>,
    /// Ids of the runs that hold a part of it.
    pub runs: Vec<String>,
    /// Utilization when last measured, in percent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub utilization_percent: Option<f64>,
    /// Memory in use when last measured, in MiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_used_mib: Option<u64>,
}

/// Details of a change to a node.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NodeRequest {
    /// Reason, for the audit log and for other operators.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// With `drain`: how long runs may continue before they are stopped. Absent: 10 minutes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deadline_ms: Option<u64>,
    /// With `quarantine` and `release`: the device, by its index on the node or its id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub device: Option<String>,
    /// Return what would happen, without changing anything.
    #[serde(default)]
    pub dry_run: bool,
}

/// What a change to a node did, or would do.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NodeChange {
    /// The node after the change.
    pub node: NodeView,
    /// Runs that have to leave the node or the device.
    pub affected_runs: Vec<String>,
    /// Whether nothing was changed.
    pub dry_run: bool,
}

/// Settings of a pool. Fields that are absent stay as they are.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PoolRequest {
    /// Description, for people.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
    /// Order of a tenant's waiting runs of equal priority: `fifo`, `shortest-predicted` or `least-attained`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub order: Option<String>,
    /// How long a run may wait before it goes first, whatever the order.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub age_bound_ms: Option<u64>,
    /// `true`: refuse if the pool does not exist. `false`: refuse if it does. Absent: create or change it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub must_exist: Option<bool>,
}

/// A pool: nodes of the same kind, for which quotas are set.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PoolView {
    /// Name of the pool.
    pub name: String,
    /// Description, for people.
    pub description: String,
    /// Order of a tenant's waiting runs of equal priority: `fifo`, `shortest-predicted` or `least-attained`.
    #[serde(default = "fifo")]
    pub order: String,
    /// How long a run may wait before it goes first, whatever the order. Absent with `fifo`, where no run overtakes
    /// another.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub age_bound_ms: Option<u64>,
    /// Number of nodes.
    pub nodes: u64,
    /// Number of devices by GPU model.
    pub devices: BTreeMap<String, u64>,
    /// All GPUs of the pool, in thousandths.
    pub gpu_milli: u64,
    /// GPUs that runs hold, in thousandths.
    pub used_milli: u64,
    /// Number of waiting runs.
    pub waiting: u64,
    /// Whether it has simulated devices.
    pub simulated: bool,
}

fn fifo() -> String {
    "fifo".to_owned()
}

/// The pools of the platform.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PoolList {
    /// Pools, by name.
    pub pools: Vec<PoolView>,
}
