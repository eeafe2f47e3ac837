//! Converts the settings and jobs of provisioned pools between their stored and HTTP forms.

use crate::server::{ApiError, App, Identity};
use coordinator_core::provisioning::Job;
use coordinator_core::runs::Run;
use coordinator_core::state::State;
use platform_proto::http::{
    DesiredJob, JobPhase, JobView, NodeGpus, NodeSize, ProvisionedPoolView, Provisioning,
    ProvisioningRequest,
};
use platform_spec::PoolName;
use std::collections::BTreeSet;

pub const DEFAULT_IDLE_TIMEOUT_MS: u64 = 60_000;

/// Applies a request to a pool's current settings, or else to the defaults.
pub fn settings(
    request: ProvisioningRequest,
    current: Option<&Provisioning>,
) -> Result<Provisioning, ApiError> {
    let missing = |what: &str| {
        ApiError::invalid(format!("a pool on a host cluster needs {what}")).hint(
            "for example: platform pools create NAME --on slurm --shape 8xA100-80G --max-nodes 20",
        )
    };
    let host = request.host.or(current.map(|current| current.host));
    let host = host.ok_or_else(|| missing("the kind of host (--on)"))?;
    let gpus = request.gpus.or(current.map(|current| NodeGpus {
        count: current.shape.gpus,
        model: current.gpu_model.clone(),
        memory_mib: current.gpu_memory_mib,
    }));
    let gpus = gpus.ok_or_else(|| missing("the GPUs of a node (--shape)"))?;
    let max_nodes = request
        .max_nodes
        .or(current.map(|current| current.max_nodes));
    let cpu_milli = request
        .cpu_milli
        .or(current.map(|current| current.shape.cpu_milli));
    let memory_mib = request
        .memory_mib
        .or(current.map(|current| current.shape.memory_mib));
    let idle_timeout_ms = request
        .idle_timeout_ms
        .or(current.map(|current| current.idle_timeout_ms));
    Ok(Provisioning {
        host,
        shape: NodeSize {
            gpus: gpus.count,
            cpu_milli: cpu_milli.unwrap_or(NodeSize::UNKNOWN.cpu_milli),
            memory_mib: memory_mib.unwrap_or(NodeSize::UNKNOWN.memory_mib),
        },
        gpu_model: gpus.model,
        gpu_memory_mib: gpus.memory_mib,
        max_nodes: max_nodes.ok_or_else(|| missing("a maximum number of nodes (--max-nodes)"))?,
        idle_timeout_ms: idle_timeout_ms.unwrap_or(DEFAULT_IDLE_TIMEOUT_MS),
    })
}

/// Returns a pool's jobs, oldest first.
pub fn jobs<'a>(state: &'a State, pool: &PoolName) -> impl Iterator<Item = &'a Job> {
    let pool = state.provisioned_pools().get(pool).into_iter();
    let mut jobs = Vec::from_iter(pool.flat_map(|pool| pool.jobs.values()));
    jobs.sort_by_key(|job| (job.requested_us, job.run));
    jobs.into_iter()
}

pub fn desired_job(state: &State, job: &Job) -> DesiredJob {
    let mut nodes = job.nodes.iter().filter_map(|name| state.nodes().get(name));
    let phase = if job.is_released {
        JobPhase::Released
    } else if !job.is_claimed {
        JobPhase::Requested
    } else if nodes.any(|node| node.has_agent() && !node.is_lost()) {
        JobPhase::Connected
    } else {
        JobPhase::Claimed
    };
    let request = &job.request;
    DesiredJob {
        name: job.name.clone(),
        phase,
        tenant: request.tenant.to_string(),
        run: job.run.to_string(),
        image: request.image.clone(),
        nodes: u32::try_from(job.nodes.len()).unwrap_or(u32::MAX),
        size: request.size,
        shm_mib: request.shm_mib,
        time_limit_ms: request.time_limit_ms,
        shutdown_ms: request.shutdown_ms,
        volumes: request.volumes.clone(),
    }
}

fn job_view(state: &State, job: &Job) -> JobView {
    let nodes = job.nodes.iter().filter_map(|name| state.nodes().get(name));
    let runs = BTreeSet::from_iter(nodes.flat_map(|node| &node.members).map(|key| key.run));
    JobView {
        job: desired_job(state, job),
        status: job.is_claimed.then(|| job.status.clone()),
        runs: runs.iter().map(ToString::to_string).collect(),
    }
}

/// Returns `None` for a pool of permanent nodes.
pub fn pool_view(
    app: &App,
    state: &State,
    identity: &Identity,
    pool: &PoolName,
) -> Option<ProvisionedPoolView> {
    let settings = state.provisioning(pool)?.clone();
    let contact = app.provisioners.last_contact(pool);
    let visible = jobs(state, pool).filter(|job| identity.may_see(&job.request.tenant));
    Some(ProvisionedPoolView {
        settings,
        connected: app.provisioners.is_connected(pool),
        report_age_ms: contact
            .as_ref()
            .and_then(|contact| contact.at.elapsed().as_millis().try_into().ok()),
        error: contact.and_then(|contact| contact.error),
        jobs: visible.map(|job| job_view(state, job)).collect(),
    })
}

/// Explains what is wrong with the provisioner on which a waiting run depends, if anything.
pub fn provisioner_problem(app: &App, run: &Run) -> Option<String> {
    app.provisioners
        .problem(run.last_pool().filter(|_| run.awaits_host())?)
}

/// Explains that an active run's node is leaving, or that its job is already over.
pub fn describe_departure(state: &State, run: &Run) -> Option<String> {
    run.live_ranks().find_map(|rank| {
        let node = state.nodes().get(&rank.node)?.provisioned.as_ref()?;
        let reason = node.leaving.as_ref()?;
        Some(match state.job_of(&rank.node)?.status.state.is_terminal() {
            true => {
                format!("{reason}; waiting for the node's last report, or for its lease to expire")
            }
            false => format!("node {} is leaving: {reason}", rank.node),
        })
    })
}
