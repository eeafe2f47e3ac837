//! Handlers that start, list, stop and delete workspaces.

use super::saves;
use crate::datasets::resolution;
use crate::runs::convert::run::live_run_view;
use crate::server::{ApiError, App, Call, IdempotencyKey, Identity};
use axum::Json;
use axum::extract::{Path, Query};
use coordinator_core::commands::{Cancel, Command, DeleteWorkspace, StartWorkspace};
use coordinator_core::state::State;
use coordinator_core::workspaces::Workspace;
use platform_proto::http::{
    SavedFolder, StartWorkspaceRequest, StartWorkspaceResponse, WorkspaceList, WorkspaceView,
};
use platform_spec::services::WorkspaceOptions;
use platform_spec::{Role, RunSpec, TenantName, UserName};
use schemars::JsonSchema;
use serde::Deserialize;

/// Selects another user's workspace. Only for administrators.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct OwnerQuery {
    /// Owner. Absent: the caller.
    user: Option<String>,
    /// The owner's tenant. Absent: that of the caller.
    tenant: Option<String>,
}

/// Filter for listing workspaces.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct WorkspacesQuery {
    /// List the workspaces of all users whom the caller administers.
    #[serde(default)]
    all: bool,
}

fn find(
    app: &App,
    identity: &Identity,
    name: &str,
    owner: &OwnerQuery,
) -> Result<Workspace, ApiError> {
    let user = UserName::new(owner.user.as_deref().unwrap_or(identity.user.as_str()))?;
    let tenant = TenantName::new(owner.tenant.as_deref().unwrap_or(identity.tenant.as_str()))?;
    let is_own = identity.owns(&user, &tenant);
    if !is_own {
        identity.require(Role::TenantAdmin)?;
    }
    let found = app
        .driver
        .read(|state| state.workspace(&tenant, &user, name).cloned());
    found
        .filter(|_| identity.may_see(&tenant))
        .ok_or_else(|| match is_own {
            true => ApiError::not_found(format!("you have no workspace named {name:?}"))
                .hint("see yours with: platform dev list"),
            false => ApiError::not_found(format!(
                "{user} of tenant {tenant} has no workspace named {name:?}"
            ))
            .hint("see the workspaces with: platform dev list --all"),
        })
}

/// Describes a workspace, except for its folder.
fn describe(
    app: &App,
    state: &State,
    identity: &Identity,
    workspace: &Workspace,
) -> Option<WorkspaceView> {
    let run = state.runs().get(&workspace.run)?;
    let view = live_run_view(app, state, identity, run, coordinator_driver::now_us());
    let rank = run.live_ranks().next();
    let status = match view.state.as_str() {
        "running" if rank.is_some_and(|rank| rank.endpoint.is_some()) => "running",
        "assigned" | "preparing" | "running" => "starting",
        "succeeded" | "cancelled" => "stopped",
        other => other,
    };
    Some(WorkspaceView {
        name: workspace.name.clone(),
        id: workspace.id,
        user: workspace.user.to_string(),
        tenant: workspace.tenant.to_string(),
        ide: workspace.options.ide,
        state: status.to_owned(),
        detail: view.detail,
        run: (!run.is_ended()).then(|| view.id.clone()),
        last_run: view.id,
        node: rank.map(|rank| rank.node.to_string()),
        gpu_milli: run.held_milli(),
        cost_micro: Some(view.cost_micro),
        currency: Some(view.currency),
        idle: view.idle,
        idle_timeout_ms: state.idle_policy(run).stop_after_ms,
        folder: SavedFolder::default(),
        spec: RunSpec::from(&*workspace.spec),
        created_us: workspace.created_us,
    })
}

async fn view(
    app: &App,
    identity: &Identity,
    workspace: &Workspace,
) -> Result<WorkspaceView, ApiError> {
    let view = app
        .driver
        .read(|state| describe(app, state, identity, workspace));
    let view = view.ok_or_else(|| {
        ApiError::unavailable(format!("workspace {} has just changed", workspace.name))
    })?;
    // Workspaces can be listed and stopped while the database is down.
    let folder = saves::view(app, workspace)
        .await
        .unwrap_or_else(|error| SavedFolder {
            error: Some(format!(
                "the state of the saved files is unknown: {}",
                error.body.message
            )),
            ..SavedFolder::default()
        });
    Ok(WorkspaceView { folder, ..view })
}

/// GET /v1/workspaces.
pub async fn list(
    Call { app, identity }: Call,
    Query(query): Query<WorkspacesQuery>,
) -> Result<Json<WorkspaceList>, ApiError> {
    if query.all {
        identity.require(Role::TenantAdmin)?;
    }
    let is_listed = |one: &&Workspace| {
        identity.owns(&one.user, &one.tenant) || query.all && identity.may_see(&one.tenant)
    };
    let listed: Vec<Workspace> = app.driver.read(|state| {
        state
            .workspaces()
            .values()
            .filter(is_listed)
            .cloned()
            .collect()
    });
    let mut workspaces = Vec::new();
    for workspace in &listed {
        workspaces.push(view(&app, &identity, workspace).await?);
    }
    Ok(Json(WorkspaceList { workspaces }))
}

/// GET /v1/workspaces/{workspace}.
pub async fn show(
    Call { app, identity }: Call,
    Path(name): Path<String>,
    Query(owner): Query<OwnerQuery>,
) -> Result<Json<WorkspaceView>, ApiError> {
    let workspace = find(&app, &identity, &name, &owner)?;
    view(&app, &identity, &workspace).await.map(Json)
}

/// Completes a request with the settings of the workspace's last start.
fn start_command(
    app: &App,
    identity: &Identity,
    name: &str,
    request: StartWorkspaceRequest,
) -> Result<StartWorkspace, ApiError> {
    let existing = find(app, identity, name, &OwnerQuery::default());
    let last = existing
        .as_ref()
        .map(|one| one.options.clone())
        .unwrap_or_default();
    let spec = match request.spec {
        Some(spec) => spec,
        None => RunSpec::from(&*existing?.spec),
    };
    let mut spec = app.authorize_spec(identity, spec)?;
    spec.precedes_nodes = app.driver.read(|state| state.nodes().is_empty());
    // The policy may have become stricter since the last start.
    let max_ms = app.driver.read(|state| state.policy().idle.stop_after_ms);
    let last_timeout_ms = last
        .idle_timeout_ms
        .filter(|own_ms| max_ms.is_none_or(|max_ms| *own_ms <= max_ms));
    Ok(StartWorkspace {
        options: WorkspaceOptions {
            name: name.to_owned(),
            id: last.id,
            ide: request.ide.unwrap_or(last.ide),
            idle_timeout_ms: request.idle_timeout_ms.or(last_timeout_ms),
            save_every_ms: request.save_every_ms.or(last.save_every_ms),
        },
        spec: Box::new(spec),
        tenant: identity.tenant.clone(),
        user: identity.user.clone(),
        role: identity.role,
    })
}

/// POST /v1/workspaces/{workspace}/start.
pub async fn start(
    Call { app, identity }: Call,
    Path(name): Path<String>,
    key: IdempotencyKey,
    Json(request): Json<StartWorkspaceRequest>,
) -> Result<Json<StartWorkspaceResponse>, ApiError> {
    identity.require(Role::Member)?;
    saves::check_available(&app)?;
    let dry_run = request.dry_run;
    let mut command = start_command(&app, &identity, &name, request)?;
    app.driver.read(|state| command.run_spec(state))?;
    if dry_run {
        return Ok(Json(StartWorkspaceResponse::default()));
    }
    let spec = &mut *command.spec;
    let tenant = spec.tenant.as_ref().unwrap_or(&identity.tenant);
    app.check_storage_quota(&identity, tenant, 0).await?;
    if !spec.launch.data.is_empty() {
        resolution::resolve_inputs(&app, &identity, tenant, &mut spec.launch.data).await?;
    }
    app.require_package(&identity, spec).await?;
    let events = app
        .propose(&identity, key.validate()?, Command::StartWorkspace(command))
        .await?;
    let workspace = find(&app, &identity, &name, &OwnerQuery::default())?;
    Ok(Json(StartWorkspaceResponse {
        started: !events.is_empty(),
        workspace: Some(view(&app, &identity, &workspace).await?),
    }))
}

/// POST /v1/workspaces/{workspace}/stop. Does nothing if the workspace is stopped.
pub async fn stop(
    Call { app, identity }: Call,
    Path(name): Path<String>,
    Query(owner): Query<OwnerQuery>,
    key: IdempotencyKey,
) -> Result<Json<WorkspaceView>, ApiError> {
    identity.require(Role::Member)?;
    let workspace = find(&app, &identity, &name, &owner)?;
    let is_live = || {
        app.driver
            .read(|state| state.workspace_run(&workspace).is_some())
    };
    let cancel = Command::Cancel(Cancel {
        run: workspace.run,
        reason: None,
    });
    if let Err(error) = app.propose(&identity, key.validate()?, cancel).await
        && is_live()
    {
        return Err(error);
    }
    view(&app, &identity, &workspace).await.map(Json)
}

/// DELETE /v1/workspaces/{workspace}. Returns what was deleted.
pub async fn delete(
    Call { app, identity }: Call,
    Path(name): Path<String>,
    Query(owner): Query<OwnerQuery>,
    key: IdempotencyKey,
) -> Result<Json<WorkspaceView>, ApiError> {
    identity.require(Role::Member)?;
    let workspace = find(&app, &identity, &name, &owner)?;
    let (key, command) = (
        key.validate()?,
        DeleteWorkspace {
            id: workspace.id,
            name,
        },
    );
    let deleted = view(&app, &identity, &workspace).await?;
    app.driver.read(|state| command.check(state))?;
    // The files go first, so that a failure leaves a workspace that can be deleted again.
    saves::delete(&app, &workspace).await?;
    app.propose(&identity, key, Command::DeleteWorkspace(command))
        .await?;
    Ok(Json(deleted))
}
