//! What is stored about a workspace between its runs, and the checks of its settings.

use coordinator_admission::Rejection;
use platform_spec::services::WorkspaceOptions;
use platform_spec::{
    IdlePolicy, NAME_GRAMMAR, RunId, TenantName, UserName, WorkloadSpec, idle_duration, is_name,
};
use serde::{Deserialize, Serialize};

/// Subcommands of `platform dev`, which could not start a workspace of such a name.
const RESERVED_NAMES: [&str; 7] = ["list", "show", "open", "start", "stop", "delete", "help"];
/// Nodes report activity once a second, so a shorter timeout would leave no time for the warning.
const MIN_IDLE_TIMEOUT_MS: u64 = 4000;
const MIN_SAVE_INTERVAL_MS: u64 = 1000;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Workspace {
    /// Number of its first run.
    pub id: u64,
    pub name: String,
    /// The owner's tenant, even if `spec` charges another.
    pub tenant: TenantName,
    pub user: UserName,
    /// The spec of the last start as it was requested, so that the next start gets the current defaults.
    pub spec: Box<WorkloadSpec>,
    pub options: WorkspaceOptions,
    /// The newest run. It is not archived while the workspace refers to it.
    pub run: RunId,
    pub created_us: u64,
}

/// Checks what admission does not check for ordinary runs.
pub fn check_settings(
    options: &WorkspaceOptions,
    spec: &WorkloadSpec,
    idle: &IdlePolicy,
) -> Result<(), Rejection> {
    let (name, launch) = (options.name.as_str(), &spec.launch);
    if !is_name(name) || RESERVED_NAMES.contains(&name) {
        return Err(
            Rejection::invalid(format!("invalid workspace name {name:?}")).allowed(format!(
                "{NAME_GRAMMAR}, except {}",
                RESERVED_NAMES.join(", ")
            )),
        );
    }
    let unsupported = [
        ("several nodes", spec.nodes > 1),
        ("a pipeline", launch.pipeline.is_some()),
        ("a checkpoint folder", launch.checkpoint_dir.is_some()),
        ("a run to resume from", launch.resume_from.is_some()),
        ("outputs to keep", !launch.keep.is_empty()),
        ("a stall timeout", launch.stall_timeout_ms.is_some()),
        ("a warning signal", spec.warning.is_some()),
        ("runs to wait for", !spec.after.is_empty()),
        ("a working folder", spec.working_folder.is_some()),
    ];
    if let Some((what, _)) = unsupported.iter().find(|(_, is_set)| *is_set) {
        return Err(
            Rejection::invalid(format!("a workspace cannot have {what}"))
                .hint("use `platform run` inside the workspace"),
        );
    }
    let text = |ms: u64| idle_duration(ms.saturating_mul(1000));
    for (what, given_ms, min_ms) in [
        (
            "an idle timeout",
            options.idle_timeout_ms,
            MIN_IDLE_TIMEOUT_MS,
        ),
        (
            "a save interval",
            options.save_every_ms,
            MIN_SAVE_INTERVAL_MS,
        ),
    ] {
        if let Some(given_ms) = given_ms.filter(|given_ms| *given_ms < min_ms) {
            return Err(
                Rejection::invalid(format!("{what} of {given_ms} ms is too short"))
                    .allowed(format!("{} or more", text(min_ms))),
            );
        }
    }
    match (options.idle_timeout_ms, idle.stop_after_ms) {
        (Some(given_ms), Some(max_ms)) if given_ms > max_ms => Err(Rejection::refused(format!(
            "the policy does not allow an idle timeout of {}",
            text(given_ms)
        ))
        .allowed(format!("--idle-timeout up to {}", text(max_ms)))
        .hint("to keep a running workspace for longer: platform runs justify RUN --reason TEXT")),
        _ => Ok(()),
    }
}
