//! Provisioned pools, their jobs, and what distinguishes their nodes.

use crate::runs::{MAX_STOP_WARNING_MS, Run};
use coordinator_admission::NodeDescription;
use platform_spec::provisioning::{JobState, JobStatus, NodeSize};
use platform_spec::volumes::VolumeMount;
use platform_spec::{NodeName, RunId, TenantName};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Upper limit of a pool's `max_nodes`. Every possible node has a placeholder in the state.
pub const MAX_PROVISIONED_NODES: u32 = 2_000;

/// The jobs and placeholders of one pool. Its settings are in `Pool::provisioning`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct ProvisionedPool {
    /// Prefix of the names of all jobs and nodes. Unique across pools and installations.
    pub owner: String,
    /// Jobs by name. A job remains until it has ended and its nodes are gone.
    pub jobs: BTreeMap<String, Job>,
    /// Why the provisioner cannot list the host's jobs.
    pub error: Option<String>,
    /// Log index at which a node was last retired or removed. Older caches of the pool's nodes are out of date.
    pub removed_index: u64,
    pub placeholders: BTreeSet<NodeName>,
    /// The number in the name of the newest node.
    pub last_number: u64,
}

/// A job on the host cluster, which runs one agent on each of its nodes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Job {
    /// The name of its first node.
    pub name: String,
    pub request: JobRequest,
    /// The run for which the job was requested.
    pub run: RunId,
    pub requested_us: u64,
    /// In rank order, including nodes that have left.
    pub nodes: Vec<NodeName>,
    pub is_claimed: bool,
    /// Whether the job should be deleted from the host.
    pub is_released: bool,
    pub status: JobStatus,
    /// Set while the job's only node waits for another run.
    pub idle_since_us: Option<u64>,
    /// The run and attempt number that were last placed on the job.
    pub last_attempt: (RunId, u32),
    /// When the job's next timer expires.
    pub due_us: Option<u64>,
}

/// What a run needs from a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobRequest {
    pub tenant: TenantName,
    pub image: Option<String>,
    /// Resources of each node, including those of the agent.
    pub size: NodeSize,
    pub shm_mib: Option<u64>,
    pub time_limit_ms: Option<u64>,
    /// How long the agent needs to warn the run, stop it and upload its files.
    pub shutdown_ms: u64,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<VolumeMount>,
}

/// The additional state of a node in a provisioned pool.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct ProvisionedNode {
    /// Name of the node's job. `None` for a placeholder.
    pub job: Option<String>,
    /// What the agent reported, once it has joined. `Node::description` always has the size of the pool's shape.
    pub reported: Option<Arc<NodeDescription>>,
    /// When the agent will start to leave because of the job's time limit.
    pub leaves_us: Option<u64>,
    /// Why the node takes no more runs.
    pub leaving: Option<String>,
    /// Whether the node no longer counts as capacity. It only remains until its agent has uploaded everything.
    pub is_retired: bool,
    /// Whether the agent has been told to leave.
    pub is_dismissed: bool,
    pub joined_us: u64,
}

impl Job {
    /// Describes how the job ended, if it has.
    pub fn end_message(&self) -> Option<String> {
        let verb = match self.status.state {
            JobState::Pending | JobState::Running => return None,
            JobState::Ended => "ended",
            JobState::Failed => "failed",
        };
        let reason = self
            .status
            .reason
            .as_deref()
            .unwrap_or("the host gave no reason");
        Some(format!("job {} {verb}: {reason}", self.name))
    }
}

/// Memory that a job gets for its agent, in addition to what the run requests.
const AGENT_MEMORY_MIB: u64 = 128;

/// Time for a run to exit after `SIGTERM`, and for its agent to upload the remaining files.
const STOP_AND_UPLOAD_MS: u64 = 60_000;

const ONE_CPU_MILLI: u64 = 1000;

impl JobRequest {
    /// Sizes a job for `run`. By default it gets the same fraction of the shape's CPUs and memory as of its GPUs. A run
    /// without GPUs gets one CPU, and memory in proportion to its CPUs. [`NodeSize::DEFAULT`] applies if the shape
    /// does not state an amount.
    pub fn new(run: &Run, shape: NodeSize, volumes: Vec<VolumeMount>) -> Self {
        let (spec, demand) = (&run.spec, run.spec.demand());
        let (part, whole) = match demand.devices {
            0 => (demand.cpu_milli.max(ONE_CPU_MILLI), shape.cpu_milli),
            gpus => (gpus.into(), shape.gpus.into()),
        };
        let amount = |requested: u64, for_agent: u64, of: fn(NodeSize) -> u64| {
            let is_share_known =
                of(shape) != of(NodeSize::UNKNOWN) && whole != NodeSize::UNKNOWN.cpu_milli;
            let amount = match requested {
                0 if is_share_known => of(shape).saturating_mul(part).div_ceil(whole.max(1)),
                0 => of(NodeSize::DEFAULT) * u64::from(demand.devices.max(1)),
                _ => requested.saturating_add(for_agent),
            };
            amount.min(of(shape))
        };
        let warning_ms = spec.warning.map_or(0, |warning| warning.before_ms);
        Self {
            tenant: run.tenant.clone(),
            image: spec.image.clone(),
            size: NodeSize {
                gpus: demand.devices,
                cpu_milli: amount(demand.cpu_milli, 0, |size| size.cpu_milli),
                memory_mib: amount(demand.memory_mib, AGENT_MEMORY_MIB, |size| size.memory_mib),
            },
            shm_mib: spec.launch.shm_size_mib,
            time_limit_ms: run.time_limit_ms(),
            shutdown_ms: warning_ms.min(MAX_STOP_WARNING_MS) + STOP_AND_UPLOAD_MS,
            volumes,
        }
    }

    pub fn covers(&self, other: &Self) -> bool {
        (&self.tenant, &self.image, self.size.gpus, self.shm_mib)
            == (&other.tenant, &other.image, other.size.gpus, other.shm_mib)
            && self.volumes == other.volumes
            && self.size.cpu_milli >= other.size.cpu_milli
            && self.size.memory_mib >= other.size.memory_mib
            && self.shutdown_ms >= other.shutdown_ms
    }
}
