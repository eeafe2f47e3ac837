//! Converts a run's specification between its HTTP and stored forms.

use crate::server::{ApiError, Identity, params};
use coordinator_admission::Refusal;
use coordinator_admission::policy::Role;
use coordinator_admission::workload::{OnDisconnect, WorkloadSpec};
use coordinator_core::runs::Run;
use platform_proto::http::{DisconnectSpec, RunSpec};
use platform_proto::loader;
use platform_spec::{PoolName, TenantName};
use std::collections::BTreeMap;

/// What a client submitted, in the core's words.
pub fn spec_from_http(spec: RunSpec) -> Result<WorkloadSpec, ApiError> {
    if let Some(image) = &spec.image {
        params::check_image(image)?;
        check_loader(&spec.environment)?;
    }
    Ok(WorkloadSpec {
        name: spec.name,
        command: spec.command,
        source_sha256: spec.source_sha256,
        requirements_path: spec.requirements_path,
        working_folder: spec.working_folder,
        environment: spec.environment,
        secrets: spec.secrets,
        image: spec.image,
        gpus: spec.gpus,
        gpu_share_milli: spec.gpu_share_milli,
        gpu_memory_mib: spec.gpu_memory_mib,
        gpu_model: spec.gpu_model,
        nodes: spec.nodes,
        cpu_milli: spec.cpu_milli,
        memory_mib: spec.memory_mib,
        pool: spec.pool.map(|pool| PoolName::new(&pool)).transpose()?,
        fallback_pools: spec
            .fallback_pools
            .iter()
            .map(|pool| PoolName::new(pool))
            .collect::<Result<_, _>>()?,
        tags: spec.tags,
        model: spec.model,
        priority: spec.priority,
        priority_class: spec.priority_class,
        never_preempts: spec.never_preempts,
        time_limit_ms: spec.time_limit_ms,
        retries: spec.retries,
        tenant: spec
            .tenant
            .map(|tenant| TenantName::new(&tenant))
            .transpose()?,
        preemptible: spec.preemptible.unwrap_or(true),
        start_deadline_ms: spec.start_deadline_ms,
        warning: spec.warning,
        after: spec
            .after
            .iter()
            .map(|text| text.parse())
            .collect::<Result<_, platform_spec::InvalidName>>()?,
        spread: spec.spread,
        on_disconnect: spec
            .on_disconnect
            .map_or(Ok(OnDisconnect::Fence), on_disconnect_from_http)?,
        launch: spec.launch,
        // Deployments alone make runs that serve.
        files_sha256: None,
        serving: None,
        precedes_nodes: false,
    })
}

/// Whether a run in a container may have these variables.
pub fn check_loader(environment: &BTreeMap<String, String>) -> Result<(), Refusal> {
    let variables = environment.iter();
    let variables = variables.map(|(name, value)| (name.as_str(), value.as_str()));
    match loader::library_path("the run", variables) {
        Ok(_) => Ok(()),
        Err(why) => Err(Refusal::invalid(why)),
    }
}

fn on_disconnect_from_http(asked: DisconnectSpec) -> Result<OnDisconnect, ApiError> {
    match (asked.mode.as_str(), asked.wait_ms) {
        ("fence", None) => Ok(OnDisconnect::Fence),
        ("keep", None) => Ok(OnDisconnect::Keep),
        ("wait", wait_ms) => Ok(OnDisconnect::Wait {
            for_ms: wait_ms.unwrap_or(OnDisconnect::DEFAULT_WAIT_MS),
        }),
        ("fence" | "keep", Some(_)) => Err(ApiError::invalid(format!(
            "a run that is to {} waits for no node",
            asked.mode
        ))
        .allowed("wait_ms with the mode wait alone")),
        (other, _) => Err(
            ApiError::invalid(format!("{other:?} is nothing to do on a disconnect"))
                .allowed("fence, keep, wait"),
        ),
    }
}

fn on_disconnect_to_http(on_disconnect: OnDisconnect) -> Option<DisconnectSpec> {
    let (mode, wait_ms) = match on_disconnect {
        OnDisconnect::Fence => return None,
        OnDisconnect::Keep => ("keep", None),
        OnDisconnect::Wait { for_ms } => ("wait", Some(for_ms)),
    };
    Some(DisconnectSpec {
        mode: mode.to_owned(),
        wait_ms,
    })
}

/// A spec as clients read it.
pub fn spec_to_http(spec: &WorkloadSpec) -> RunSpec {
    RunSpec {
        name: spec.name.clone(),
        command: spec.command.clone(),
        source_sha256: spec.source_sha256.clone(),
        requirements_path: spec.requirements_path.clone(),
        working_folder: spec.working_folder.clone(),
        environment: spec.environment.clone(),
        secrets: spec.secrets.clone(),
        image: spec.image.clone(),
        gpus: spec.gpus,
        gpu_share_milli: spec.gpu_share_milli,
        gpu_memory_mib: spec.gpu_memory_mib,
        gpu_model: spec.gpu_model.clone(),
        nodes: spec.nodes,
        cpu_milli: spec.cpu_milli,
        memory_mib: spec.memory_mib,
        pool: spec.pool.as_ref().map(ToString::to_string),
        fallback_pools: spec
            .fallback_pools
            .iter()
            .map(ToString::to_string)
            .collect(),
        tags: spec.tags.clone(),
        model: spec.model.clone(),
        priority: spec.priority,
        priority_class: spec.priority_class.clone(),
        never_preempts: spec.never_preempts,
        time_limit_ms: spec.time_limit_ms,
        retries: spec.retries,
        tenant: spec.tenant.as_ref().map(ToString::to_string),
        preemptible: Some(spec.preemptible),
        start_deadline_ms: spec.start_deadline_ms,
        warning: spec.warning,
        after: spec.after.iter().map(ToString::to_string).collect(),
        spread: spec.spread,
        on_disconnect: on_disconnect_to_http(spec.on_disconnect),
        launch: spec.launch.clone(),
    }
}

/// A spec as the caller may read it, and the environment variables of which they may only know the names: to members a
/// value is no secret, for what they run reads their tenant's secrets.
pub fn shown_spec(identity: &Identity, run: &Run) -> (RunSpec, Vec<String>) {
    let mut spec = spec_to_http(&run.spec);
    let is_member = identity.role.includes(Role::Member) && identity.may_see(&run.tenant);
    if is_member || identity.owns(&run.user, run.users_tenant()) {
        return (spec, Vec::new());
    }
    let hidden = std::mem::take(&mut spec.environment).into_keys().collect();
    (spec, hidden)
}
