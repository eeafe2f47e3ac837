//! Nodes, the grants on their devices, and the identity of their agents.

use crate::health::KnownFault;
use coordinator_admission::NodeDescription;
use platform_spec::{DeviceId, Grant, RankKey, WHOLE_DEVICE_MILLI};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A node in the replicated state.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Node {
    /// What its agent said last; shared, as a plan tries what it would be without some of its runs.
    pub description: Arc<NodeDescription>,
    /// Grants on each device, in `description.devices` order.
    pub devices: Vec<DeviceGrants>,
    /// Whether runs may be placed.
    pub condition: NodeCondition,
    /// CPU reserved, in thousandths.
    pub cpu_reserved_milli: u64,
    /// Memory reserved, MiB.
    pub memory_reserved_mib: u64,
    /// Members holding something here.
    pub members: BTreeSet<RankKey>,
    /// Launches that failed in a row by the node's own fault.
    pub launch_failures: u32,
    /// Since when it is not heard past its lease; absent: it is heard. A cordon outlives the loss, so
    /// the condition alone does not say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost_us: Option<u64>,
    /// It is known from a backup, and its agent was not heard since: it may be gone.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unheard: bool,
    /// Members of which it had something to send when it was lost: files, metrics, models or logs.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unsent: BTreeSet<RankKey>,
    /// What is wrong with it and its devices.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub faults: Vec<KnownFault>,
    /// Container images that lie there, by their full names.
    #[serde(default, skip_serializing_if = "has_no_images")]
    pub images: Arc<BTreeSet<String>>,
}

fn has_no_images(images: &Arc<BTreeSet<String>>) -> bool {
    images.is_empty()
}

/// Whether a node takes runs.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeCondition {
    /// Takes runs.
    Ready,
    /// Takes no new allocations.
    Cordoned {
        /// Why.
        reason: String,
    },
    /// Takes none, and evicts what is left at the deadline.
    Draining {
        /// Why.
        reason: String,
        /// When.
        deadline_us: u64,
    },
    /// Unheard past its lease.
    Lost,
}

/// What is granted of one device.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct DeviceGrants {
    /// Holder to its share.
    pub holders: BTreeMap<RankKey, Grant>,
    /// Sum of the shares, in thousandths.
    pub share_milli: u32,
    /// Sum of the memory, MiB.
    pub memory_mib: u64,
    /// A fault keeps it from being given to anybody; who holds it may go on.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_withheld: bool,
}

impl DeviceGrants {
    /// Whether `grant` fits beside what is granted already, where so much of the device's memory is given
    /// out (`RankDemand::allocatable_memory`).
    pub fn fits(&self, grant: Grant, allocatable_mib: u64) -> bool {
        !self.is_withheld
            && self.share_milli + grant.share_milli <= WHOLE_DEVICE_MILLI
            && self.memory_mib.saturating_add(grant.memory_mib) <= allocatable_mib
    }

    /// Thousandths that somebody could have.
    pub fn idle_milli(&self) -> u32 {
        if self.is_withheld {
            0
        } else {
            WHOLE_DEVICE_MILLI.saturating_sub(self.share_milli)
        }
    }

    /// Adds a holder. The caller has checked [`Self::fits`].
    pub fn add(&mut self, holder: RankKey, grant: Grant) {
        self.share_milli += grant.share_milli;
        self.memory_mib += grant.memory_mib;
        self.holders.insert(holder, grant);
    }

    /// Removes a holder, giving its grant back.
    pub fn remove(&mut self, holder: RankKey) -> Option<Grant> {
        let grant = self.holders.remove(&holder)?;
        self.share_milli -= grant.share_milli;
        self.memory_mib -= grant.memory_mib;
        Some(grant)
    }
}

impl Node {
    /// A node that holds nothing yet.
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
            unsent: BTreeSet::new(),
            faults: Vec::new(),
            images: Arc::default(),
        }
    }

    /// Whether new allocations may be placed here.
    pub fn is_ready(&self) -> bool {
        self.condition == NodeCondition::Ready
            && !self.is_unheard
            && self.blocking_fault().is_none()
    }

    /// The fault of the node as a whole for which it takes nothing new, if there is one.
    pub fn blocking_fault(&self) -> Option<&KnownFault> {
        self.faults
            .iter()
            .find(|known| known.fault.device.is_none() && known.blocks_placement())
    }

    /// Whether a fault keeps one of its devices from being given to anybody.
    pub fn is_device_blocked(&self, device: &DeviceId) -> bool {
        let mut faults = self.faults.iter();
        faults.any(|known| known.affects(device) && known.blocks_placement())
    }

    /// Withholds those devices whose faults say so, and no others.
    pub fn update_blocked_devices(&mut self) {
        let devices = self.description.devices.iter();
        let withheld: Vec<bool> = devices
            .map(|device| self.is_device_blocked(&device.id))
            .collect();
        for (grants, is_withheld) in self.devices.iter_mut().zip(withheld) {
            grants.is_withheld = is_withheld;
        }
    }

    /// Whether its agent is not heard past its lease.
    pub fn is_lost(&self) -> bool {
        self.lost_us.is_some() || self.condition == NodeCondition::Lost
    }

    /// Whether any device is simulated.
    pub fn is_simulated(&self) -> bool {
        self.description
            .devices
            .iter()
            .any(|device| device.simulated)
    }
}

/// What an agent proves itself with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentIdentity {
    /// Id of its token, or of the credential in its certificate. Several agents may share a token.
    pub credential: String,
    /// BLAKE3 of the key in its data folder, hex. Absent: it is of a version that has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_hash: Option<String>,
}

impl AgentIdentity {
    /// Whether both are one agent. It keeps its key when it is restarted, upgraded, or joins with another token.
    pub fn is_same(&self, other: &Self) -> bool {
        match (&self.key_hash, &other.key_hash) {
            (Some(own), Some(others)) => own == others,
            _ => self.credential == other.credential,
        }
    }
}

/// The agent that a node's name belongs to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BoundAgent {
    /// Which.
    pub identity: AgentIdentity,
    /// An operator has said that another agent takes its place: the next one that asks has the name.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_replaced: bool,
}
