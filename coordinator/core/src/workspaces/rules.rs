//! Finds workspaces, and notes when their routes change.

use super::types::Workspace;
use crate::runs::Run;
use crate::state::{Event, State};
use platform_spec::{RunId, TenantName, UserName};
use std::collections::BTreeMap;

impl State {
    /// All workspaces, by id.
    pub fn workspaces(&self) -> &BTreeMap<u64, Workspace> {
        &self.workspaces
    }

    pub fn workspace(
        &self,
        tenant: &TenantName,
        user: &UserName,
        name: &str,
    ) -> Option<&Workspace> {
        self.workspaces
            .values()
            .find(|one| one.name == name && one.user == *user && one.tenant == *tenant)
    }

    /// Returns the workspace's run, unless it has ended.
    pub fn workspace_run(&self, workspace: &Workspace) -> Option<&Run> {
        self.runs.get(&workspace.run).filter(|run| !run.is_ended())
    }

    /// Makes gateways fetch the routes again if an event concerns a workspace.
    pub(crate) fn update_workspace_routes(&mut self, events: &[Event]) {
        let is_workspace = |run: &RunId| {
            self.runs
                .get(run)
                .is_some_and(|run| run.spec.launch.workspace.is_some())
        };
        let is_relevant = |event: &Event| match event {
            Event::RunQueued { run, .. } | Event::RunStopping { run } | Event::RunEnded { run } => {
                is_workspace(run)
            }
            Event::MemberChanged { key, .. } => is_workspace(&key.run),
            _ => false,
        };
        if !self.workspaces.is_empty() && events.iter().any(is_relevant) {
            self.routes_index = self.index;
        }
    }
}
