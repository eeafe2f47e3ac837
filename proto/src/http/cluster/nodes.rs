//! Nodes, their devices, and the pools they serve.

use super::provisioning::{ProvisionedPoolView, ProvisioningRequest};
use super::reservations::NodeReservationView;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The nodes of the platform.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NodeList {
    /// Nodes, sorted by name.
    pub nodes: Vec<NodeView>,
}

/// A node: a machine with an agent.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(remote = "NodeView")]
pub struct NodeView {
    /// Name of the node.
    pub name: String,
    /// Pool of the node.
    pub pool: String,
    /// Rack of the node, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rack: Option<String>,
    /// Node address for the private network between a multi-node run's containers. If absent, the host network is used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gang_address: Option<String>,
    /// `ready`, `unfit` (a fault blocks new runs), `cordoned`, `draining` or `lost` (the agent is unreachable).
    pub state: String,
    /// Reason why the node is not `ready`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Time at which a draining node stops its remaining runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drain_deadline_us: Option<u64>,
    /// Current and future reservations of the node or of its GPUs, sorted by start.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reservations: Vec<NodeReservationView>,
    /// The node's GPUs and their usage.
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
    /// Agent version.
    pub agent_version: String,
    /// NVIDIA driver and CUDA versions. Absent if there is no driver, or if the agent has not connected since the
    /// coordinator started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub driver_version: Option<String>,
    /// Supported runtimes: `process`, `docker`.
    pub runtimes: Vec<String>,
    /// Milliseconds since the last heartbeat. Absent if the agent has not connected since the coordinator started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub heard_ago_ms: Option<u64>,
    /// Node and device faults, each with the action that the platform takes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub faults: Vec<FaultView>,
    /// GPU processes that do not belong to a run.
    #[serde(default)]
    pub off_platform: Vec<String>,
    /// Whether the node's GPUs are simulated.
    pub simulated: bool,
}
platform_spec::serialize_both_names!(NodeView: heard_ago_ms as "heartbeat_age_ms");

/// A fault of a node or of one of its devices.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(remote = "FaultView")]
pub struct FaultView {
    /// Index of the device on its node. Absent for a node-level fault or a missing device.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub device_index: Option<u32>,
    /// Id of the device. Absent for a node-level fault.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub device: Option<String>,
    /// Name of the fault, as in `fault_responses` of the policy.
    pub name: String,
    /// Description of the fault and how to fix it.
    pub words: String,
    /// Action taken: `notify`, `avoid`, `quarantine`, `cordon`, or `released` if an operator allowed runs again.
    pub response: String,
    /// Time at which the fault was first detected.
    pub since_us: u64,
}
platform_spec::serialize_both_names!(FaultView: words as "description");

/// A GPU, or a MIG instance of one.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct DeviceView {
    /// Device id, as reported by the driver.
    pub id: String,
    /// Index on its node.
    pub index: u32,
    /// GPU model.
    pub model: String,
    /// Memory of the device, in MiB.
    pub memory_mib: u64,
    /// Memory allocated to runs, in MiB.
    pub memory_allocated_mib: u64,
    /// Share of the device allocated to runs, in thousandths.
    pub share_allocated_milli: u32,
    /// Whether a fault makes the device unschedulable.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub withheld: bool,
    /// Whether the device's health is unknown because the driver is not responding.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unknown: bool,
    /// Whether the device is simulated.
    pub simulated: bool,
    /// NVLink group. A node's devices in the same group are connected by NVLink.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nvlink_island: Option<u32>,
    /// Number of the device's PCIe switch within the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pcie_switch: Option<u32>,
    /// NUMA node of the device.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub numa_node: Option<u32>,
    /// Ids of the runs allocated to the device.
    pub runs: Vec<String>,
    /// Utilization when last measured, in percent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub utilization_percent: Option<f64>,
    /// Memory in use when last measured, in MiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_used_mib: Option<u64>,
}

/// Options for an action on a node, such as draining it or quarantining one of its devices.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NodeRequest {
    /// Reason, for the audit log and for other operators.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// With `drain`: how long runs may continue before they are stopped. Defaults to 10 minutes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deadline_ms: Option<u64>,
    /// When quarantining a device or releasing it from quarantine: its index on the node, or its id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub device: Option<String>,
    /// Return what would happen, without changing anything.
    #[serde(default)]
    pub dry_run: bool,
}

/// Result of a change to a node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NodeChange {
    /// The node after the change.
    pub node: NodeView,
    /// Runs that have to leave the node or the device.
    pub affected_runs: Vec<String>,
    /// Whether this was a dry run.
    pub dry_run: bool,
}

/// Settings of a pool. Omitted fields are unchanged.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PoolRequest {
    /// Human-readable description.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
    /// Order of a tenant's waiting runs of equal priority: `fifo`, `shortest-predicted` or `least-attained`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub order: Option<String>,
    /// Waiting time after which a run overtakes others of the same tenant and priority, regardless of `order`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub age_bound_ms: Option<u64>,
    /// Longest time limit of a run, and the limit of runs that request none. 0 removes the maximum.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_time_limit_ms: Option<u64>,
    /// If `true`, the pool must exist. If `false`, it must not. Omit to create or update it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub must_exist: Option<bool>,
    /// Settings of a pool whose nodes are jobs on a host cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub provisioning: Option<ProvisioningRequest>,
}

/// A pool: nodes of the same kind, for which quotas are set.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PoolView {
    /// Name of the pool.
    pub name: String,
    /// Human-readable description.
    pub description: String,
    /// Order of a tenant's waiting runs of equal priority: `fifo`, `shortest-predicted` or `least-attained`.
    #[serde(default = "fifo")]
    pub order: String,
    /// Waiting time after which a run overtakes others of the same tenant and priority. Absent with `fifo`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub age_bound_ms: Option<u64>,
    /// Number of nodes.
    pub nodes: u64,
    /// Number of devices by GPU model.
    pub devices: BTreeMap<String, u64>,
    /// All GPUs of the pool, in thousandths.
    pub gpu_milli: u64,
    /// Allocated GPUs, in thousandths.
    pub used_milli: u64,
    /// Number of waiting runs.
    pub waiting: u64,
    /// Whether the pool has simulated devices.
    pub simulated: bool,
    /// Longest time limit of a run, and the limit of runs that request none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_time_limit_ms: Option<u64>,
    /// Present if the pool's nodes are jobs on a host cluster. `devices` and `gpu_milli` are then the pool's maximum.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub provisioning: Option<ProvisionedPoolView>,
}

fn fifo() -> String {
    "fifo".to_owned()
}

/// The pools of the platform.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PoolList {
    /// Pools, sorted by name.
    pub pools: Vec<PoolView>,
}
