//! Types that describe a node's GPUs, CPU and memory, as reported by its agent.

use core::net::IpAddr;
use platform_spec::{DeviceId, NodeName, PoolName};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A node's resources, as reported by its agent.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NodeDescription {
    pub name: NodeName,
    pub pool: PoolName,
    /// Kernel boot ID. If it changes, the node has rebooted and all its earlier processes are gone.
    pub boot_id: String,
    pub devices: Vec<DeviceDescription>,
    pub cpu_milli: u64,
    pub memory_mib: u64,
    /// Available runtimes: `process`, `docker`.
    pub runtimes: BTreeSet<String>,
    pub agent_version: String,
    /// Rack (shared power and network switch), if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rack: Option<String>,
    /// Address for traffic between the containers of a multi-node run. `None` if the node creates no per-run networks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gang_address: Option<IpAddr>,
    /// Address at which other machines reach the node, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<IpAddr>,
}

/// One device as the agent describes it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DeviceDescription {
    pub id: DeviceId,
    pub index: u32,
    /// Short model name, such as `A100-80G`.
    pub model: String,
    pub memory_mib: u64,
    pub simulated: bool,
    #[serde(default, skip_serializing_if = "DeviceTopology::is_unknown")]
    pub wiring: DeviceTopology,
}

/// A device's NVLink island, PCIe switch and NUMA node. Devices with the same ID share that component, and `None` means
/// unknown. These levels match NVML's `nvmlDeviceGetTopologyCommonAncestor` and NVLink calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct DeviceTopology {
    /// ID of the group of NVLink-connected devices.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nvlink_island: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pcie_switch: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub numa_node: Option<u32>,
}

impl DeviceTopology {
    pub fn is_unknown(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the IDs of the NVLink island, PCIe switch and NUMA node, in that order (fastest first).
    pub fn levels(&self) -> [Option<u32>; 3] {
        [self.nvlink_island, self.pcie_switch, self.numa_node]
    }
}

/// Number of nodes with each hardware configuration (see [`NodeDescription::shape`]).
pub type NodeShapes = BTreeMap<Arc<NodeDescription>, u32>;

impl NodeDescription {
    /// Returns this description without the fields that identify the node, so nodes can be grouped by hardware.
    pub fn shape(&self) -> Self {
        let empty_id = DeviceId("".into());
        Self {
            name: NodeName::any(),
            boot_id: String::new(),
            agent_version: String::new(),
            rack: None,
            gang_address: None,
            address: None,
            devices: self
                .devices
                .iter()
                .map(|device| DeviceDescription {
                    id: empty_id.clone(),
                    index: 0,
                    wiring: DeviceTopology::default(),
                    ..device.clone()
                })
                .collect(),
            ..self.clone()
        }
    }
}
