//! The specification of a run, as clients send it and as the log stores it.
//!
//! A new field goes into the last `shared` group, with `#[serde(default, skip_serializing_if = ..)]`, and into
//! [`WorkloadSpec::feature_level`].

use crate::dual::dual_struct;
use crate::{
    Dependency, DisconnectSpec, InvalidValue, LaunchOptions, OnDisconnect, PoolName, RankDemand,
    TenantName, Warning, images, loader,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

dual_struct! {
    /// What to run. The server fills in absent fields with the defaults of the pool and the policy.
    #[derive(Default)]
    pub struct RunSpec = from(stored);

    /// The specification of a run. As submitted, absent fields await a default; as stored in a
    /// run, admission has filled in every default.
    #[derive(Default)]
    pub struct WorkloadSpec = from_wire(wire), check check_container(&wire);

    shared {
        /// Name, for people. Several runs may have the same.
        pub name: String,
        /// Program and its arguments.
        pub command: Vec<String>,
        /// SHA-256 of the packed project folder (`tar.zst`), which must be stored as a blob before.
        #[wire(default, skip_serializing_if = "Option::is_none")]
        pub source_sha256: Option<String>,
        /// Path of the requirements file in the project folder.
        #[wire(default, skip_serializing_if = "Option::is_none")]
        pub requirements_path: Option<String>,
        /// Subfolder of the project folder in which the command starts.
        #[wire(default, skip_serializing_if = "Option::is_none")]
        pub working_folder: Option<String>,
        /// Environment variables.
        #[wire(default)]
        pub environment: BTreeMap<String, String>,
        /// Names of the tenant's secrets that the run may read.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        pub secrets: Vec<String>,
        /// Container image. Absent: the default image of the policy, else the run is a process of its node.
        #[wire(default, skip_serializing_if = "Option::is_none")]
        pub image: Option<String>,
        /// Whole GPUs for each node. Absent without `gpu_share_milli`: 1 if the pool has GPUs, else 0.
        #[wire(default, skip_serializing_if = "Option::is_none")]
        pub gpus: Option<u32>,
        /// Part of one GPU, in thousandths from 1 to 999. Give either `gpus` or `gpu_share_milli`.
        #[wire(default, skip_serializing_if = "Option::is_none")]
        pub gpu_share_milli: Option<u32>,
        /// GPU memory that the run may use on each device, in MiB.
        #[wire(default, skip_serializing_if = "Option::is_none")]
        pub gpu_memory_mib: Option<u64>,
        /// GPU model, as `platform nodes list` shows it. Absent: any.
        #[wire(default, skip_serializing_if = "Option::is_none")]
        pub gpu_model: Option<String>,
        /// Number of nodes. With more than 1 the run is distributed, and all its members start together.
        #[wire(default = "one")]
        pub nodes: u32,
        /// CPU to reserve on each node, in thousandths of a core. Absent: none.
        #[wire(default, skip_serializing_if = "Option::is_none")]
        pub cpu_milli: Option<u64>,
        /// Memory to reserve on each node, in MiB. Absent: none.
        #[wire(default, skip_serializing_if = "Option::is_none")]
        pub memory_mib: Option<u64>,
    }
    wire {
        /// Pool in which it runs. Absent: `default`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub pool: Option<String> = stored.pool.as_ref().map(ToString::to_string),
        /// Pools to try, in this order, when `pool` has no room.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        pub fallback_pools: Vec<String> = stored.fallback_pools.iter().map(ToString::to_string).collect(),
    }
    stored {
        /// Pool: the first in which it is to start.
        pub pool: Option<PoolName> = wire.pool.as_deref().map(str::parse).transpose()?,
        /// Pools in which it starts when none of those before has room, in this order.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        pub fallback_pools: Vec<PoolName> =
            wire.fallback_pools.iter().map(|text| text.parse()).collect::<Result<_, _>>()?,
    }
    shared {
        /// Cost tags, by key.
        #[wire(default)]
        pub tags: BTreeMap<String, String>,
        /// Name of the model that the run is for. Memory caps and cost reports use it.
        #[wire(default, skip_serializing_if = "Option::is_none")]
        pub model: Option<String>,
        /// Priority from -100 to 100 among the runs of its tenant. Higher ones start first.
        #[wire(default)]
        pub priority: i32,
        /// Name of a priority class of the policy, in place of `priority`. In responses: the class of its priority.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub priority_class: Option<String>,
        /// Whether the run never stops other runs of its tenant. A priority class can impose this.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub never_preempts: bool,
        /// Longest time to run, from its start.
        #[wire(default, skip_serializing_if = "Option::is_none")]
        pub time_limit_ms: Option<u64>,
        /// How often to try again after the program has failed.
        #[wire(default)]
        pub retries: u32,
    }
    wire {
        /// Tenant that is charged. Absent: the tenant of the caller.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub tenant: Option<String> = stored.tenant.as_ref().map(ToString::to_string),
        /// Whether the run may be stopped for another one and queued again. `false`: the run cannot borrow idle quota of
        /// others. Absent: `true`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub preemptible: Option<bool> = Some(stored.preemptible),
    }
    shared {
        /// Longest time from its submission to its first start. A run that has not started by then ends.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub start_deadline_ms: Option<u64>,
        /// Signal to send before the time limit.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub warning: Option<Warning>,
    }
    wire {
        /// Runs that must end before this one may start: `run-17:ok` (it must succeed, as with `run-17`) or `run-17:any`.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        pub after: Vec<String> = stored.after.iter().map(ToString::to_string).collect(),
    }
    stored {
        /// Tenant to charge; absent: the submitter's.
        pub tenant: Option<TenantName> = wire.tenant.as_deref().map(str::parse).transpose()?,
        /// Whether it may be stopped and queued again for another run. One that may not never borrows.
        #[serde(default = "WorkloadSpec::default_preemptible")]
        pub preemptible: bool = wire.preemptible.unwrap_or(true),
        /// What must have ended before it may start.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        pub after: Vec<Dependency> = wire.after.iter().map(|text| text.parse()).collect::<Result<_, _>>()?,
    }
    shared {
        /// Whether to distribute its members over as many racks as possible, instead of as few.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub spread: bool,
    }
    wire {
        /// What to do when its node loses the connection. Absent: `fence`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub on_disconnect: Option<DisconnectSpec> = stored.on_disconnect.to_wire(),
    }
    stored {
        /// What becomes of it when its node is cut off.
        #[serde(default, skip_serializing_if = "OnDisconnect::is_default")]
        pub on_disconnect: OnDisconnect =
            wire.on_disconnect.map_or(Ok(OnDisconnect::Fence), OnDisconnect::from_wire)?,
        /// Content address of a list of files that are laid out beside the package, each by its own address.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub files_sha256: Option<String> = None,
        /// Its part in a deployment; absent: it is none's. Nobody submits such a run: deployments make them.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub serving: Option<Serving> = None,
        /// Whether it may wait for the first node of the cluster, and on a resolved spec, whether it did. The server says so:
        /// entries written before [`FIRST_NODE_LEVEL`](crate::FIRST_NODE_LEVEL) do not, and are refused as they were.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub precedes_nodes: bool = false,
    }
    shared {
        /// How the node starts it.
        #[serde(default, skip_serializing_if = "LaunchOptions::is_default")]
        pub launch: LaunchOptions,
    }
}

fn one() -> u32 {
    1
}

fn check_container(spec: &RunSpec) -> Result<(), InvalidValue> {
    let Some(image) = &spec.image else {
        return Ok(());
    };
    images::check_image(image)?;
    check_loader(&spec.environment)
}

/// Whether a run in a container may have these variables.
pub fn check_loader(environment: &BTreeMap<String, String>) -> Result<(), InvalidValue> {
    let variables = environment.iter();
    let variables = variables.map(|(name, value)| (name.as_str(), value.as_str()));
    match loader::library_path("the run", variables) {
        Ok(_) => Ok(()),
        Err(reason) => Err(InvalidValue::new(reason)),
    }
}

/// What a run is in a deployment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Serving {
    /// Version of the model that its spec names.
    pub version: u64,
    /// Which part.
    pub part: ServingRole,
}

/// The parts that runs have in a deployment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ServingRole {
    /// Tries the model before anybody is served by it.
    Validation,
    /// Answers requests until it is told to stop.
    Replica,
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
    pub fn helper_spec(&self) -> Self {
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
        let level = if self.precedes_nodes {
            crate::FIRST_NODE_LEVEL
        } else if self.secrets.is_empty() {
            1
        } else {
            crate::SECRETS_LEVEL
        };
        level.max(self.launch.feature_level())
    }

    /// The demand of each member, on a resolved spec, without what the policy has to say: where
    /// devices are given out, ask [`crate::Policy::demand`].
    pub fn demand(&self) -> RankDemand {
        let (devices, share_milli) = match self.gpu_share_milli {
            Some(share) => (1, share),
            None => (self.gpus.unwrap_or(0), crate::WHOLE_DEVICE_MILLI),
        };
        RankDemand {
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
