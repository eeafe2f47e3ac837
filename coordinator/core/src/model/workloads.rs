//! What a user asks to run, before and after defaults.

use super::{Dependency, Grant, OnDisconnect, PoolName, Serving, TenantName};
use platform_spec::{LaunchOptions, Warning};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The specification of a run. As submitted, absent fields await a default; as stored in a
/// [`super::Run`] every default has been filled in by [`crate::policy::resolve`].
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct WorkloadSpec {
    /// For people; not unique.
    pub name: String,
    /// Program and arguments, at least one.
    pub command: Vec<String>,
    /// Content address (SHA-256) of the packed working folder.
    pub source_sha256: Option<String>,
    /// Requirements file within the package.
    pub requirements_path: Option<String>,
    /// Folder within the package where the command starts.
    pub working_folder: Option<String>,
    /// Environment of the workload.
    pub environment: BTreeMap<String, String>,
    /// Secrets of its tenant that it may read.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub secrets: Vec<String>,
    /// Container image; absent: the process runtime.
    pub image: Option<String>,
    /// Whole devices for each node; exclusive with `gpu_share_milli`.
    pub gpus: Option<u32>,
    /// Thousandths of one device, 1 to 999.
    pub gpu_share_milli: Option<u32>,
    /// Memory cap on each device, MiB.
    pub gpu_memory_mib: Option<u64>,
    /// Device model.
    pub gpu_model: Option<String>,
    /// Members of the gang, at least 1.
    pub nodes: u32,
    /// Reserved CPU for each node, in thousandths.
    pub cpu_milli: Option<u64>,
    /// Reserved memory for each node, MiB.
    pub memory_mib: Option<u64>,
    /// Pool: the first in which it is to start.
    pub pool: Option<PoolName>,
    /// Pools in which it starts when none of those before has room, in this order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fallback_pools: Vec<PoolName>,
    /// Cost tags.
    pub tags: BTreeMap<String, String>,
    /// Model this run is for.
    pub model: Option<String>,
    /// Higher first, -100 to 100.
    pub priority: i32,
    /// The class of its priority in the policy; as submitted it may be given instead of a number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority_class: Option<String>,
    /// Whether it stops no other run of its tenant, as its class said when it was admitted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub never_preempts: bool,
    /// Longest time to run, from start.
    pub time_limit_ms: Option<u64>,
    /// How often a failure of the user's own making is tried again.
    pub retries: u32,
    /// Longest time from its submission until it first starts; one that has not started by then ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_deadline_ms: Option<u64>,
    /// A signal to its processes before its time limit ends it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<Warning>,
    /// Tenant to charge; absent: the submitter's.
    pub tenant: Option<TenantName>,
    /// Whether it may be stopped and queued again for another run. One that may not never borrows.
    #[serde(default = "WorkloadSpec::default_preemptible")]
    pub preemptible: bool,
    /// What must have ended before it may start.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub after: Vec<Dependency>,
    /// Whether the members of its gang go to as many racks as there are, instead of to as few.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub spread: bool,
    /// What becomes of it when its node is cut off.
    #[serde(default, skip_serializing_if = "OnDisconnect::is_default")]
    pub on_disconnect: OnDisconnect,
    /// Content address of a list of files that are laid out beside the package, each by its own address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub files_sha256: Option<String>,
    /// Its part in a deployment; absent: it is none's. Nobody submits such a run: deployments make them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub serving: Option<Serving>,
    /// Whether it may wait for the first node of the cluster, and on a resolved spec, whether it did. The server says so:
    /// entries written before [`FIRST_NODE_LEVEL`](super::FIRST_NODE_LEVEL) do not, and are refused as they were.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub precedes_nodes: bool,
    /// How its node starts it.
    #[serde(default, skip_serializing_if = "LaunchOptions::is_default")]
    pub launch: LaunchOptions,
}

/// What one member needs of one node, read off a resolved spec.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct MemberDemand {
    /// Devices.
    pub devices: u32,
    /// Thousandths of each device.
    pub share_milli: u32,
    /// Memory on each device; absent: in proportion to the share.
    pub gpu_memory_mib: Option<u64>,
    /// The most memory that the policy lets its model have of each device.
    pub gpu_memory_ceiling_mib: Option<u64>,
    /// Memory of each device that the policy keeps for its driver where runs share it; nothing for who has
    /// whole devices.
    pub gpu_memory_reserve_mib: u64,
    /// Device model, any when absent.
    pub gpu_model: Option<String>,
    /// The one model of those that it accepts, by its full name, to which a try is narrowed where
    /// quota is stated by model.
    pub only_model: Option<String>,
    /// Reserved CPU.
    pub cpu_milli: u64,
    /// Reserved memory.
    pub memory_mib: u64,
    /// Runtime the node must offer.
    pub runtime: &'static str,
}

/// Whether `asked` names this device model: itself, or as `A100` its family, whatever their memory.
pub fn is_of_model(device_model: &str, asked: &str) -> bool {
    device_model
        .get(..asked.len())
        .is_some_and(|start| start.eq_ignore_ascii_case(asked))
        && matches!(device_model.as_bytes().get(asked.len()), None | Some(b'-'))
}

impl MemberDemand {
    /// Memory this demand takes of a device with `device_memory_mib`: what was asked, else the
    /// share's proportion of what is given out, and never more than the policy lets its model have.
    pub fn memory_on(&self, device_memory_mib: u64) -> u64 {
        let given_out_mib = self.memory_given_out(device_memory_mib);
        // In two parts, so that no product overflows.
        let (share, whole) = (
            u64::from(self.share_milli),
            u64::from(super::WHOLE_DEVICE_MILLI),
        );
        let proportion = (given_out_mib / whole)
            .saturating_mul(share)
            .saturating_add(given_out_mib % whole * share / whole);
        // A device that the driver's reserve fills has nothing to share: not even a share of nothing.
        let least_mib = u64::from(self.gpu_memory_reserve_mib > 0);
        self.gpu_memory_mib
            .unwrap_or(proportion.max(least_mib))
            .min(self.gpu_memory_ceiling_mib.unwrap_or(u64::MAX))
    }

    /// How much of such a device's memory is given out to this demand and to all who hold the device with
    /// it: all of it to who has the whole device, else what the driver's reserve leaves.
    pub fn memory_given_out(&self, device_memory_mib: u64) -> u64 {
        device_memory_mib.saturating_sub(self.gpu_memory_reserve_mib)
    }

    /// What this demand takes of a device with so much memory.
    pub fn grant_on(&self, device_memory_mib: u64) -> Grant {
        Grant {
            share_milli: self.share_milli,
            memory_mib: self.memory_on(device_memory_mib),
        }
    }

    /// Whether a device of this model is what was asked for.
    pub fn accepts(&self, device_model: &str) -> bool {
        self.gpu_model
            .as_deref()
            .is_none_or(|asked| is_of_model(device_model, asked))
            && self
                .only_model
                .as_deref()
                .is_none_or(|only| only == device_model)
    }

    /// The same on devices of one model alone.
    pub fn narrowed(&self, model: &str) -> Self {
        Self {
            only_model: Some(model.to_owned()),
            ..self.clone()
        }
    }

    /// Thousandths of devices this member holds when placed.
    pub fn gpu_milli(&self) -> u64 {
        u64::from(self.devices) * u64::from(self.share_milli)
    }
}

impl WorkloadSpec {
    /// One node, and nothing else is asked for.
    pub fn plain() -> Self {
        Self {
            nodes: 1,
            preemptible: true,
            ..Self::default()
        }
    }

    /// A run that works for this one: with its code, packages, variables, place and account, and without devices. It lacks a
    /// name and a command.
    pub fn companion(&self) -> Self {
        Self {
            source_sha256: self.source_sha256.clone(),
            requirements_path: self.requirements_path.clone(),
            working_folder: self.working_folder.clone(),
            environment: self.environment.clone(),
            secrets: self.secrets.clone(),
            image: self.image.clone(),
            gpus: Some(0),
            pool: self.pool.clone(),
            fallback_pools: self.fallback_pools.clone(),
            tags: self.tags.clone(),
            model: self.model.clone(),
            priority: self.priority,
            priority_class: self.priority_class.clone(),
            never_preempts: self.never_preempts,
            tenant: self.tenant.clone(),
            preemptible: self.preemptible,
            ..Self::plain()
        }
    }

    fn default_preemptible() -> bool {
        true
    }

    /// What every coordinator has to support before a submit of this may stand in their log.
    pub fn feature_level(&self) -> u32 {
        let own = if self.precedes_nodes {
            super::FIRST_NODE_LEVEL
        } else if self.secrets.is_empty() {
            1
        } else {
            super::SECRETS_LEVEL
        };
        own.max(self.launch.feature_level())
    }

    /// The demand of each member, on a resolved spec, without what the policy has to say: where
    /// devices are given out, ask [`super::Policy::demand`].
    pub fn demand(&self) -> MemberDemand {
        let (devices, share_milli) = match self.gpu_share_milli {
            Some(share) => (1, share),
            None => (self.gpus.unwrap_or(0), super::WHOLE_DEVICE_MILLI),
        };
        MemberDemand {
            devices,
            share_milli,
            gpu_memory_mib: self.gpu_memory_mib,
            gpu_memory_ceiling_mib: None,
            gpu_memory_reserve_mib: 0,
            gpu_model: self.gpu_model.clone(),
            only_model: None,
            cpu_milli: self.cpu_milli.unwrap_or(0),
            memory_mib: self.memory_mib.unwrap_or(0),
            runtime: if self.image.is_some() {
                "docker"
            } else {
                "process"
            },
        }
    }

    /// The pools in which it may start, in the order in which they are tried.
    pub fn pools(&self) -> impl Iterator<Item = &PoolName> {
        self.pool.iter().chain(&self.fallback_pools)
    }

    /// The same, were it to start in this pool or nowhere.
    pub fn in_pool(&self, pool: &PoolName) -> Self {
        Self {
            pool: Some(pool.clone()),
            fallback_pools: Vec::new(),
            ..self.clone()
        }
    }

    /// Thousandths of devices the whole gang holds when placed.
    pub fn gpu_milli(&self) -> u64 {
        self.demand()
            .gpu_milli()
            .saturating_mul(u64::from(self.nodes))
    }
}
