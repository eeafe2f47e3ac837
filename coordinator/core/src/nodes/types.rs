//! Nodes, the grants (allocations to runs) on their devices, and the identity of their agents.

use crate::health::KnownFault;
use crate::prefetch::DataCache;
use crate::provisioning::ProvisionedNode;
use coordinator_admission::NodeDescription;
use platform_spec::{DeviceId, Grant, RankKey, WHOLE_DEVICE_MILLI};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A node in the replicated state.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Node {
    /// The hardware that the agent last reported. In an `Arc`, because the scheduler clones nodes to try preemptions.
    pub description: Arc<NodeDescription>,
    /// What is allocated to runs on each device, in `description.devices` order.
    pub devices: Vec<DeviceGrants>,
    /// Whether the node is ready, cordoned, draining or lost.
    pub condition: NodeCondition,
    pub cpu_reserved_milli: u64,
    pub memory_reserved_mib: u64,
    /// Ranks with an allocation on this node.
    pub members: BTreeSet<RankKey>,
    /// Consecutive launch failures caused by the node.
    pub launch_failures: u32,
    /// Time at which the node was declared lost. Separate from `condition`, because a lost node can stay cordoned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost_us: Option<u64>,
    /// Whether the node was restored from a backup and its agent has not reconnected yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unheard: bool,
    /// Whether an operator has given the node up since its agent last connected.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_given_up: bool,
    /// Ranks that had unsent files, metrics, models or logs when the node was lost.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unsent: BTreeSet<RankKey>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub faults: Vec<KnownFault>,
    /// Normalized names of the cached container images.
    #[serde(default, skip_serializing_if = "has_no_images")]
    pub images: Arc<BTreeSet<String>>,
    #[serde(default, skip_serializing_if = "DataCache::is_unreported")]
    pub data: Arc<DataCache>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub provisioned: Option<Box<ProvisionedNode>>,
}

fn has_no_images(images: &Arc<BTreeSet<String>>) -> bool {
    images.is_empty()
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeCondition {
    Ready,
    /// Accepts no new runs.
    Cordoned {
        reason: String,
    },
    /// Accepts no new runs, and evicts the remaining ones at the deadline.
    Draining {
        reason: String,
        /// When the runs that are still on the node will be stopped.
        deadline_us: u64,
    },
    /// The node's agent has been silent for so long that its lease has expired.
    Lost,
}

#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct DeviceGrants {
    pub holders: BTreeMap<RankKey, Grant>,
    pub share_milli: u32,
    pub memory_mib: u64,
    /// Whether a fault blocks new allocations on this device. Runs that already use it may continue.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_withheld: bool,
}

impl DeviceGrants {
    /// Whether `grant` fits in addition to the existing grants, given the device's allocatable memory.
    pub fn fits(&self, grant: Grant, allocatable_mib: u64) -> bool {
        !self.is_withheld
            && self.share_milli + grant.share_milli <= WHOLE_DEVICE_MILLI
            && self.memory_mib.saturating_add(grant.memory_mib) <= allocatable_mib
    }

    pub fn idle_milli(&self) -> u32 {
        if self.is_withheld {
            0
        } else {
            WHOLE_DEVICE_MILLI.saturating_sub(self.share_milli)
        }
    }

    /// Allocates `grant` on this device to the rank `holder`. The caller must have checked [`Self::fits`].
    pub fn add(&mut self, holder: RankKey, grant: Grant) {
        self.share_milli += grant.share_milli;
        self.memory_mib += grant.memory_mib;
        self.holders.insert(holder, grant);
    }

    pub fn remove(&mut self, holder: RankKey) -> Option<Grant> {
        let grant = self.holders.remove(&holder)?;
        self.share_milli -= grant.share_milli;
        self.memory_mib -= grant.memory_mib;
        Some(grant)
    }
}

impl Node {
    /// Creates a ready node without allocations.
    pub fn new(description: impl Into<Arc<NodeDescription>>) -> Self {
        let description = description.into();
        let devices = vec![DeviceGrants::default(); description.devices.len()];
        Self {
            description,
            devices,
            condition: NodeCondition::Ready,
            cpu_reserved_milli: 0,
            memory_reserved_mib: 0,
            members: BTreeSet::new(),
            launch_failures: 0,
            lost_us: None,
            is_unheard: false,
            is_given_up: false,
            unsent: BTreeSet::new(),
            faults: Vec::new(),
            images: Arc::default(),
            data: Arc::default(),
            provisioned: None,
        }
    }

    /// Whether new allocations may be placed here.
    pub fn is_ready(&self) -> bool {
        self.condition == NodeCondition::Ready
            && !self.is_unheard
            && !self.is_leaving()
            && self.blocking_fault().is_none()
    }

    /// Returns the node-level fault that blocks new placements, if any.
    pub fn blocking_fault(&self) -> Option<&KnownFault> {
        self.faults
            .iter()
            .find(|known| known.fault.device.is_none() && known.blocks_placement())
    }

    /// Whether a fault prevents `device` from being allocated to new runs.
    pub fn is_device_blocked(&self, device: &DeviceId) -> bool {
        let mut faults = self.faults.iter();
        faults.any(|known| known.affects(device) && known.blocks_placement())
    }

    /// Recomputes which devices are closed to new runs by a fault (`is_withheld`).
    pub fn update_blocked_devices(&mut self) {
        let devices = self.description.devices.iter();
        let withheld: Vec<bool> = devices
            .map(|device| self.is_device_blocked(&device.id))
            .collect();
        for (grants, is_withheld) in self.devices.iter_mut().zip(withheld) {
            grants.is_withheld = is_withheld;
        }
    }

    pub fn is_lost(&self) -> bool {
        self.lost_us.is_some() || self.condition == NodeCondition::Lost
    }

    /// Whether the node only stands for a job that its pool could request.
    pub fn is_placeholder(&self) -> bool {
        self.provisioned
            .as_ref()
            .is_some_and(|node| node.job.is_none())
    }

    /// Whether an agent has ever registered. Only such nodes have a lease and appear in lists.
    pub fn has_agent(&self) -> bool {
        self.provisioned
            .as_ref()
            .is_none_or(|node| node.reported.is_some())
    }

    pub fn is_leaving(&self) -> bool {
        self.provisioned
            .as_ref()
            .is_some_and(|node| node.leaving.is_some())
    }

    /// Whether the node is leaving and no longer counts as capacity.
    pub fn is_retired(&self) -> bool {
        self.provisioned
            .as_ref()
            .is_some_and(|node| node.is_retired)
    }

    /// Returns the reason if the node's agent must leave.
    pub fn dismissal(&self) -> Option<&str> {
        let node = self.provisioned.as_ref()?;
        node.leaving.as_deref().filter(|_| node.is_dismissed)
    }

    /// Returns the hardware that the agent reported. In a provisioned pool, `description` has the pool's shape instead.
    pub fn reported(&self) -> &NodeDescription {
        let reported = self
            .provisioned
            .as_ref()
            .and_then(|node| node.reported.as_deref());
        reported.unwrap_or(&self.description)
    }

    pub fn is_simulated(&self) -> bool {
        self.description
            .devices
            .iter()
            .any(|device| device.simulated)
    }
}

/// The credentials that identify an agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentIdentity {
    /// Id of the agent's token or certificate credential. Several agents may share a token.
    pub credential: String,
    /// Hex-encoded BLAKE3 hash of the key in the agent's data folder. `None` for older agents, which have no key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_hash: Option<String>,
}

impl AgentIdentity {
    /// Whether both identities belong to the same agent. An agent keeps its key across restarts, upgrades and new
    /// tokens.
    pub fn is_same(&self, other: &Self) -> bool {
        match (&self.key_hash, &other.key_hash) {
            (Some(own), Some(others)) => own == others,
            _ => self.credential == other.credential,
        }
    }
}

/// The agent that owns a node name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BoundAgent {
    pub identity: AgentIdentity,
    /// Whether an operator has allowed the next registering agent to take over the name.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_replaced: bool,
}
