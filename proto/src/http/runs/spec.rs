//! The specification of a run.

use platform_spec::{LaunchOptions, Warning};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// What to run. The server fills in absent fields with the defaults of the pool and the policy.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RunSpec {
    /// Name, for people. Several runs may have the same.
    pub name: String,
    /// Program and its arguments.
    pub command: Vec<String>,
    /// SHA-256 of the packed project folder (`tar.zst`), which must be stored as a blob before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source_sha256: Option<String>,
    /// Path of the requirements file in the project folder.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requirements_path: Option<String>,
    /// Subfolder of the project folder in which the command starts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub working_folder: Option<String>,
    /// Environment variables.
    #[serde(default)]
    pub environment: BTreeMap<String, String>,
    /// Names of the tenant's secrets that the run may read.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub secrets: Vec<String>,
    /// Container image. Absent: the default image of the policy, else the run is a process of its node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// Whole GPUs for each node. Absent without `gpu_share_milli`: 1 if the pool has GPUs, else 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gpus: Option<u32>,
    /// Part of one GPU, in thousandths from 1 to 999. Give either `gpus` or `gpu_share_milli`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gpu_share_milli: Option<u32>,
    /// GPU memory that the run may use on each device, in MiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gpu_memory_mib: Option<u64>,
    /// GPU model, as `platform nodes list` shows it. Absent: any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gpu_model: Option<String>,
    /// Number of nodes. With more than 1 the run is distributed, and all its members start together.
    #[serde(default = "one")]
    pub nodes: u32,
    /// CPU to reserve on each node, in thousandths of a core. Absent: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu_milli: Option<u64>,
    /// Memory to reserve on each node, in MiB. Absent: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_mib: Option<u64>,
    /// Pool in which it runs. Absent: `default`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool: Option<String>,
    /// Pools to try, in this order, when `pool` has no room.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fallback_pools: Vec<String>,
    /// Cost tags, by key.
    #[serde(default)]
    pub tags: BTreeMap<String, String>,
    /// Name of the model that the run is for. Memory caps and cost reports use it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub model: Option<String>,
    /// Priority from -100 to 100 among the runs of its tenant. Higher ones start first.
    #[serde(default)]
    pub priority: i32,
    /// Name of a priority class of the policy, in place of `priority`. In responses: the class of its priority.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority_class: Option<String>,
    /// Whether the run never stops other runs of its tenant. A priority class can impose this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub never_preempts: bool,
    /// Longest time to run, from its start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_limit_ms: Option<u64>,
    /// How often to try again after the program has failed.
    #[serde(default)]
    pub retries: u32,
    /// Tenant that is charged. Absent: the tenant of the caller.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// Whether the run may be stopped for another one and queued again. `false`: the run cannot borrow idle quota of
    /// others. Absent: `true`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preemptible: Option<bool>,
    /// Longest time from its submission to its first start. A run that has not started by then ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_deadline_ms: Option<u64>,
    /// Signal to send before the time limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<Warning>,
    /// Runs that must end before this one may start: `run-17:ok` (it must succeed, as with `run-17`) or `run-17:any`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub after: Vec<String>,
    /// Whether to distribute its members over as many racks as possible, instead of as few.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub spread: bool,
    /// What to do when its node loses the connection. Absent: `fence`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_disconnect: Option<DisconnectSpec>,
    /// How the node starts it.
    #[serde(default, skip_serializing_if = "LaunchOptions::is_default")]
    pub launch: LaunchOptions,
}

/// What to do with a run whose node has lost the connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DisconnectSpec {
    /// `fence`: the node stops the run, and it starts on another one. `keep`: the run continues on the node, and starts
    /// nowhere else until the node is back or given up. `wait`: the node stops the run, and it starts there again.
    pub mode: String,
    /// With `wait`: time after which it starts on another node. Absent: one hour.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wait_ms: Option<u64>,
}

fn one() -> u32 {
    1
}
