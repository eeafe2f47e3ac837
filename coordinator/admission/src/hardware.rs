//! A node's hardware, as its agent describes it.

use core::net::IpAddr;
use platform_spec::{DeviceId, NodeName, PoolName};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// What an agent says its node has.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NodeDescription {
    /// Name.
    pub name: NodeName,
    /// Pool it serves.
    pub pool: PoolName,
    /// Kernel boot id: a change means that nothing of before can be alive.
    pub boot_id: String,
    /// Devices in index order.
    pub devices: Vec<DeviceDescription>,
    /// CPU capacity, in thousandths.
    pub cpu_milli: u64,
    /// Memory capacity, MiB.
    pub memory_mib: u64,
    /// Runtimes that work: `process`, `docker`.
    pub runtimes: BTreeSet<String>,
    /// Version of the agent.
    pub agent_version: String,
    /// What it shares power and a network switch with; absent: not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rack: Option<String>,
    /// Where other nodes send what members of a gang in containers say to each other; absent: it lays no networks
    /// for gangs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gang_address: Option<IpAddr>,
    /// Where other machines reach it; absent: not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<IpAddr>,
}

/// One device as the agent describes it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DeviceDescription {
    /// Id.
    pub id: DeviceId,
    /// Index on its node.
    pub index: u32,
    /// Short model: `A100-80G`.
    pub model: String,
    /// Memory, MiB.
    pub memory_mib: u64,
    /// Not a real GPU.
    pub simulated: bool,
    /// What it is wired to.
    #[serde(default, skip_serializing_if = "DeviceTopology::is_unknown")]
    pub wiring: DeviceTopology,
}

/// What a device shares with others of its node, from the fastest way between them to the slowest.
/// Devices with equal numbers share the thing; absent: not known. The levels are those of
/// `nvmlDeviceGetTopologyCommonAncestor` and of the NVLink calls in the NVML API reference.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct DeviceTopology {
    /// Devices that reach each other over NVLink.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nvlink_island: Option<u32>,
    /// Devices behind one PCIe switch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pcie_switch: Option<u32>,
    /// Devices at one NUMA node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub numa_node: Option<u32>,
}

impl DeviceTopology {
    /// Whether nothing is known.
    pub fn is_unknown(&self) -> bool {
        *self == Self::default()
    }

    /// The things shared, the fastest first.
    pub fn levels(&self) -> [Option<u32>; 3] {
        [self.nvlink_island, self.pcie_switch, self.numa_node]
    }
}

/// How many nodes there are of each [`NodeDescription::make`].
pub type NodeShapes = BTreeMap<Arc<NodeDescription>, u32>;

impl NodeDescription {
    /// The same without what tells like nodes apart: nodes of one make can hold the same when empty.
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
