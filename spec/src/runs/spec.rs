//! The specification of a run, as clients send it and as the log stores it.
//!
//! A new field goes into the last `shared` group, with `#[serde(default, skip_serializing_if = ..)]`, and into
//! [`WorkloadSpec::feature_level`].

use crate::dual::dual_struct;
use crate::{
    Accounting, Dependency, DisconnectSpec, InvalidValue, LaunchOptions, MemoryShare, OnDisconnect,
    PoolName, RankDemand, TenantName, UserName, Warning, images, loader,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

dual_struct! {
    /// Specification of a run. The server fills in absent fields from the pool and policy defaults.
    #[derive(Default)]
    pub struct RunSpec = from(stored);

    /// Specification of a run. Admission resolves it by filling in defaults for absent fields.
    #[derive(Default)]
    pub struct WorkloadSpec = from_wire(wire), check check_container(&wire);

    shared {
        /// Display name. Need not be unique.
        pub name: String,
        /// Program and its arguments.
        pub command: Vec<String>,
        /// SHA-256 of the packed project folder (`tar.zst`). The blob must be uploaded first.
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
        /// Container image. Defaults to the policy's image; without one, the run is a host process.
        #[wire(default, skip_serializing_if = "Option::is_none")]
        pub image: Option<String>,
        /// Whole GPUs per node. Unless `gpu_share_milli` is set, the default is 1 in GPU pools and 0 elsewhere.
        #[wire(default, skip_serializing_if = "Option::is_none")]
        pub gpus: Option<u32>,
        /// Fraction of one GPU, in thousandths from 1 to 999. Mutually exclusive with `gpus`.
        #[wire(default, skip_serializing_if = "Option::is_none")]
        pub gpu_share_milli: Option<u32>,
        /// GPU memory that the run may use on each device, in MiB.
        #[wire(default, skip_serializing_if = "Option::is_none")]
        pub gpu_memory_mib: Option<u64>,
        /// GPU model, as `platform nodes list` shows it. Absent: any.
        #[wire(default, skip_serializing_if = "Option::is_none")]
        pub gpu_model: Option<String>,
        /// Number of nodes. With more than 1 the run is distributed, and all its ranks start together.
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
        /// Pool to run in. Defaults to `default`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub pool: Option<String> = stored.pool.as_ref().map(ToString::to_string),
        /// Pools to try in order when `pool` has no capacity.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        pub fallback_pools: Vec<String> = stored.fallback_pools.iter().map(ToString::to_string).collect(),
    }
    stored {
        /// Preferred pool.
        pub pool: Option<PoolName> = wire.pool.as_deref().map(str::parse).transpose()?,
        /// Pools to try in order when `pool` has no capacity.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        pub fallback_pools: Vec<PoolName> =
            wire.fallback_pools.iter().map(|text| text.parse()).collect::<Result<_, _>>()?,
    }
    shared {
        /// Cost tags, by key.
        #[wire(default)]
        pub tags: BTreeMap<String, String>,
        /// Name of the ML model that the run works on. Used for GPU memory caps and cost reports.
        #[wire(default, skip_serializing_if = "Option::is_none")]
        pub model: Option<String>,
        /// Priority from -100 to 100 among the runs of its tenant. Higher ones start first.
        #[wire(default)]
        pub priority: i32,
        /// Name of a priority class, as an alternative to `priority`. In responses: the class that covers `priority`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub priority_class: Option<String>,
        /// Whether the run never preempts other runs of its tenant. A priority class can impose this.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub never_preempts: bool,
        /// Maximum run time of each attempt, measured from its start.
        #[wire(default, skip_serializing_if = "Option::is_none")]
        pub time_limit_ms: Option<u64>,
        /// Maximum number of retries after the program fails.
        #[wire(default)]
        pub retries: u32,
    }
    wire {
        /// Tenant that is charged. Absent: the tenant of the caller.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub tenant: Option<String> = stored.tenant.as_ref().map(ToString::to_string),
        /// Whether the run can be preempted and requeued. Only preemptible runs can borrow quota. Default: `true`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub preemptible: Option<bool> = Some(stored.preemptible),
    }
    shared {
        /// Maximum time from submission to the first start. A run that misses the deadline ends.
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
        /// Tenant to charge. Defaults to the submitter's tenant.
        pub tenant: Option<TenantName> = wire.tenant.as_deref().map(str::parse).transpose()?,
        /// Whether the run can be preempted and requeued. Only preemptible runs can borrow quota.
        #[serde(default = "WorkloadSpec::default_preemptible")]
        pub preemptible: bool = wire.preemptible.unwrap_or(true),
        /// Runs or arrays that must end before this run starts.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        pub after: Vec<Dependency> = wire.after.iter().map(|text| text.parse()).collect::<Result<_, _>>()?,
    }
    shared {
        /// Whether to spread the ranks over as many racks as possible instead of packing them.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub spread: bool,
    }
    wire {
        /// Behaviour when the run's node disconnects. Default: `fence`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub on_disconnect: Option<DisconnectSpec> = stored.on_disconnect.to_wire(),
    }
    stored {
        /// Behaviour when the run's node disconnects.
        #[serde(default, skip_serializing_if = "OnDisconnect::is_default")]
        pub on_disconnect: OnDisconnect =
            wire.on_disconnect.map_or(Ok(OnDisconnect::Fence), OnDisconnect::from_wire)?,
        /// SHA-256 of a manifest of additional content-addressed files to place next to the source package.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub files_sha256: Option<String> = None,
        /// The run's role in a deployment, if any. Set only by deployments, never by users.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub serving: Option<Serving> = None,
        /// Lets the run be queued before any node has joined. Set by the server, and still true after admission only if
        /// there was no node. Log entries from before [`FIRST_NODE_LEVEL`](crate::FIRST_NODE_LEVEL) lack the field, so
        /// replaying them still rejects a run that was submitted to an empty cluster.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub precedes_nodes: bool = false,
        /// Whose limits and budgets the run counts towards. Set by the server.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub spender: Option<Spender> = None,
        /// How the run is counted and charged. Set by admission.
        #[serde(default, skip_serializing_if = "Accounting::is_default")]
        pub accounting: Accounting = Accounting::default(),
    }
    shared {
        /// Options for launching the run on its nodes.
        #[serde(default, skip_serializing_if = "LaunchOptions::is_default")]
        pub launch: LaunchOptions,
        /// Maximum run time of all attempts together.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub total_time_limit_ms: Option<u64>,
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

/// Rejects `LD_*` variables that are unsafe for a containerized run.
pub fn check_loader(environment: &BTreeMap<String, String>) -> Result<(), InvalidValue> {
    let variables = environment.iter();
    let variables = variables.map(|(name, value)| (name.as_str(), value.as_str()));
    match loader::library_path("the run", variables) {
        Ok(_) => Ok(()),
        Err(reason) => Err(InvalidValue::new(reason)),
    }
}

/// The person and the tokens behind a run.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Spender {
    /// The submitter, or the person who made the submitter's token.
    pub person: UserName,
    /// Ids of the submitting token and of those that it descends from, if they have a budget or a GPU limit.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub limited_tokens: Vec<String>,
}

/// The model version and role of a run that belongs to a deployment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Serving {
    /// Version of the model named in the run's spec.
    pub version: u64,
    /// Role of the run.
    pub part: ServingRole,
    /// Set while the run goes before its tenant's other runs. The coordinator updates it while the run waits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub precedence: Option<Precedence>,
}

/// Above every priority that admission accepts.
const MIN_PRODUCTION_PRIORITY: i32 = 1 << 30;

/// Why production needs a run, from least to most urgent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Precedence {
    /// A first release, or more replicas than production has had.
    Growth,
    /// The next version of what is in production.
    Rollout,
    /// A replica that production has lost or is about to lose.
    Recovery,
}

/// Role of a run in a deployment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ServingRole {
    /// Validates the model before it receives traffic.
    Validation,
    /// Serves requests until stopped.
    Replica,
}

impl WorkloadSpec {
    pub fn precedence(&self) -> Option<Precedence> {
        self.serving?.precedence
    }

    /// Returns the priority within the tenant. Production is above every priority that users can request.
    pub fn effective_priority(&self) -> i32 {
        self.precedence().map_or(self.priority, |precedence| {
            MIN_PRODUCTION_PRIORITY + precedence as i32
        })
    }

    /// Whether quota is set aside for this production run, even if preemptible runs are using it.
    pub fn has_first_call(&self) -> bool {
        self.precedence().is_some() && !self.preemptible
    }

    /// Whether the run takes the place of a production replica, which exempts it from rules made since its admission.
    pub fn is_replacement(&self) -> bool {
        self.precedence() > Some(Precedence::Growth)
    }

    /// Creates a preemptible single-node spec with no other settings.
    pub fn plain() -> Self {
        Self {
            nodes: 1,
            preemptible: true,
            ..Self::default()
        }
    }

    /// Returns the spec of a CPU-only helper run that inherits this run's code, environment, pools and billing. The
    /// caller must set the name and command.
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
            spender: self.spender.clone(),
            ..Self::plain()
        }
    }

    fn default_preemptible() -> bool {
        true
    }

    /// Returns the feature level that all coordinators must support before this spec can be submitted.
    pub fn feature_level(&self) -> u32 {
        let level = if self.spender.is_some() || self.total_time_limit_ms.is_some() {
            crate::QUOTAS_LEVEL
        } else if self.precedes_nodes {
            crate::FIRST_NODE_LEVEL
        } else if self.secrets.is_empty() {
            1
        } else {
            crate::SECRETS_LEVEL
        };
        level.max(self.launch.feature_level())
    }

    /// Returns the resources that each rank of an admitted run needs, ignoring the policy. Use
    /// [`crate::Policy::demand`] for placement.
    pub fn demand(&self) -> RankDemand {
        let (devices, share_milli) = match self.gpu_share_milli {
            Some(share) => (
                1,
                self.accounting.share.map_or(share, |range| range.min_milli),
            ),
            None => (self.gpus.unwrap_or(0), crate::WHOLE_DEVICE_MILLI),
        };
        RankDemand {
            devices,
            share_milli,
            gpu_memory_mib: self.gpu_memory_mib,
            memory_share: self.accounting.share.map(|range| MemoryShare {
                max_milli: range.max_milli,
                allows_smaller_gpus: self.is_replacement(),
            }),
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

    /// Returns the candidate pools in order of preference.
    pub fn pools(&self) -> impl Iterator<Item = &PoolName> {
        self.pool.iter().chain(&self.fallback_pools)
    }

    /// Returns a copy pinned to `pool`, without fallbacks.
    pub fn in_pool(&self, pool: &PoolName) -> Self {
        Self {
            pool: Some(pool.clone()),
            fallback_pools: Vec::new(),
            ..self.clone()
        }
    }

    /// Returns the total demand of all ranks, in thousandths of a GPU. If that depends on the GPU, returns the most.
    pub fn gpu_milli(&self) -> u64 {
        let rank_milli = match (self.gpu_share_milli, self.accounting.share) {
            (Some(_), Some(range)) => u64::from(range.max_milli),
            (Some(share), None) => u64::from(share),
            (None, _) => u64::from(self.gpus.unwrap_or(0)) * u64::from(crate::WHOLE_DEVICE_MILLI),
        };
        rank_milli.saturating_mul(u64::from(self.nodes))
    }
}
