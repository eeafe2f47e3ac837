//! Commands that start and delete workspaces. A stop is the cancellation of the workspace's run.

use super::types::{Workspace, check_settings};
use crate::audit::{Record, spec_record};
use crate::state::{ApplyResult, CommandHandler, Event, State};
use coordinator_admission::{Rejection, RejectionKind};
use platform_spec::services::{HttpServer, WORKSPACE_COMMAND, WorkspaceOptions};
use platform_spec::{Role, RunId, SERVICES_LEVEL, TenantName, UserName, WorkloadSpec};
use serde::{Deserialize, Serialize};

/// Bounds the state and the stored folders, which stay until their owner deletes them.
const MAX_WORKSPACES_PER_USER: usize = 50;

/// Starts a workspace, and creates it if needed. Does nothing if it has a live run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StartWorkspace {
    /// `apply` sets the id.
    pub options: WorkspaceOptions,
    pub spec: Box<WorkloadSpec>,
    pub tenant: TenantName,
    pub user: UserName,
    pub role: Role,
}

impl StartWorkspace {
    /// Checks the settings, and returns the spec of the run to submit.
    pub fn run_spec(&self, state: &State) -> Result<WorkloadSpec, Rejection> {
        check_settings(&self.options, &self.spec, &state.policy.idle)?;
        let name = &self.options.name;
        let existing = state.workspace(&self.tenant, &self.user, name);
        let owned = state
            .workspaces
            .values()
            .filter(|one| one.user == self.user && one.tenant == self.tenant);
        if existing.is_none() && owned.count() >= MAX_WORKSPACES_PER_USER {
            return Err(Rejection::refused(format!(
                "{} already has the maximum of {MAX_WORKSPACES_PER_USER} workspaces",
                self.user
            ))
            .hint("delete one with: platform dev delete NAME"));
        }
        let charged =
            |spec: &WorkloadSpec| spec.tenant.clone().unwrap_or_else(|| self.tenant.clone());
        if let Some(tenant) = existing
            .map(|one| charged(&one.spec))
            .filter(|tenant| *tenant != charged(&self.spec))
        {
            return Err(Rejection::invalid(format!(
                "workspace {name} has its files in tenant {tenant}, and cannot move to another"
            ))
            .hint("start a workspace with another name"));
        }
        let mut spec = (*self.spec).clone();
        spec.command = WORKSPACE_COMMAND.map(str::to_owned).into();
        // Outputs would show the private folder to the whole tenant.
        spec.launch.no_keep = true;
        spec.launch.http = Some(Box::new(HttpServer {
            port: None,
            health: None,
        }));
        let id = existing.map_or(state.next_run, |one| one.id);
        spec.launch.workspace = Some(Box::new(WorkspaceOptions {
            id,
            ..self.options.clone()
        }));
        Ok(spec)
    }
}

impl CommandHandler for StartWorkspace {
    fn feature_level(&self) -> u32 {
        SERVICES_LEVEL.max(self.spec.feature_level())
    }

    fn apply(&self, state: &mut State, actor: &str) -> ApplyResult {
        let name = &self.options.name;
        let existing = state.workspace(&self.tenant, &self.user, name);
        match existing.and_then(|one| state.workspace_run(one)) {
            Some(run) if run.cancelled.is_some() => {
                return Err(Rejection::new(
                    RejectionKind::Conflict,
                    format!("workspace {name} is still stopping"),
                )
                .hint("try again in a moment"));
            }
            Some(_) => return Ok(Vec::new()),
            None => {}
        }
        let run = RunId(state.next_run);
        let (id, created_us) =
            existing.map_or((run.0, state.time_us), |one| (one.id, one.created_us));
        let spec = self.run_spec(state)?;
        let events = state.submit(&spec, &self.tenant, &self.user, Some(self.role), actor)?;
        let workspace = Workspace {
            id,
            name: name.clone(),
            tenant: self.tenant.clone(),
            user: self.user.clone(),
            spec: self.spec.clone(),
            options: WorkspaceOptions {
                id,
                ..self.options.clone()
            },
            run,
            created_us,
        };
        state.workspaces.insert(id, workspace);
        Ok(events)
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.options.name.clone()
    }

    fn record(&self, before: &State) -> Record {
        spec_record(&self.spec, &self.tenant, &self.user, Some(self.role))
            .with("run", &RunId(before.next_run).to_string())
            .with("ide", &self.options.ide)
    }
}

/// Deletes a stopped workspace.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct DeleteWorkspace {
    pub id: u64,
    pub name: String,
}

impl DeleteWorkspace {
    pub fn check(&self, state: &State) -> Result<(), Rejection> {
        match state
            .workspaces
            .get(&self.id)
            .and_then(|one| state.workspace_run(one))
        {
            Some(_) => Err(Rejection::new(
                RejectionKind::Conflict,
                format!("workspace {} is not stopped", self.name),
            )
            .hint(format!("platform dev stop {}", self.name))),
            None => Ok(()),
        }
    }
}

impl CommandHandler for DeleteWorkspace {
    fn feature_level(&self) -> u32 {
        SERVICES_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        self.check(state)?;
        Ok(Vec::from_iter(
            state
                .workspaces
                .remove(&self.id)
                .map(|_| Event::SettingsChanged),
        ))
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.name.clone()
    }

    fn record(&self, before: &State) -> Record {
        let owner = before
            .workspaces
            .get(&self.id)
            .map(|one| format!("{}@{}", one.user, one.tenant));
        Record::default().with("owner", &owner)
    }
}
