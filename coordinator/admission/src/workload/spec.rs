//! What a user asks to run, before and after defaults.

use super::demand::MemberDemand;
use super::dependencies::Dependency;
use platform_spec::{
    FIRST_NODE_LEVEL, LaunchOptions, PoolName, SECRETS_LEVEL, TenantName, WHOLE_DEVICE_MILLI,
    Warning,
};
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
            FIRST_NODE_LEVEL
        } else if self.secrets.is_empty() {
            1
        } else {
            SECRETS_LEVEL
        };
        own.max(self.launch.feature_level())
    }

    /// The demand of each member, on a resolved spec, without what the policy has to say: where
    /// devices are given out, ask [`super::Policy::demand`].
    pub fn demand(&self) -> MemberDemand {
        let (devices, share_milli) = match self.gpu_share_milli {
            Some(share) => (1, share),
            None => (self.gpus.unwrap_or(0), WHOLE_DEVICE_MILLI),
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

/// What a run is in a deployment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Serving {
    /// Version of the model that its spec names.
    pub version: u64,
    /// Which part.
    pub part: ServingPart,
}

/// The parts that runs have in a deployment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ServingPart {
    /// Tries the model before anybody is served by it.
    Validation,
    /// Answers requests until it is told to stop.
    Replica,
}

/// What a run asks for when its node is cut off.
///
/// Two questions are in it: whether the attempt goes on there, and whether the run starts elsewhere. No to
/// the first and yes to the second is `Fence`, the other way round is `Keep`, and no to both is `Wait`. Yes
/// to both is left out, unlike in schedulers that keep services up: two attempts of a run would live at
/// once, and write over each other's checkpoints.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OnDisconnect {
    /// Its node stops it before the lease ends, then it starts elsewhere.
    #[default]
    Fence,
    /// It goes on where it is, and starts nowhere else until the node is heard again or given up.
    Keep,
    /// Its node stops it as with `Fence`, and it starts there again: what it left on the node's disks
    /// matters to it.
    Wait {
        /// How long it waits for the node before it starts elsewhere, in milliseconds.
        for_ms: u64,
    },
}

impl OnDisconnect {
    /// How long a run waits for its node unless told otherwise: a reboot with a check of its disks takes
    /// minutes, and who was called at night an hour.
    pub const DEFAULT_WAIT_MS: u64 = 3_600_000;

    /// Whether it is what a run gets that asks for nothing.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}
