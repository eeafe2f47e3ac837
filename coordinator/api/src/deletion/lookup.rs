//! Finds a run whether or not it is deleted, and decides who may change a trash entry.

use crate::server::{ApiError, App, Call};
use crate::tracking::changes::Resource;
use crate::tracking::permissions::{check_tracked_name, may_see_run, platform_run};
use coordinator_core::runs::Run;
use coordinator_tracking::{RunSummary, TrashContent, TrashEntry, TrashOwners};
use platform_spec::{Role, RunId};

/// Returns the id of a submitted run, or `None` for a nested run or one that was tracked elsewhere.
pub(super) fn submitted_id(run: &str) -> Option<RunId> {
    platform_run(run).filter(|_| !run.contains('.'))
}

pub(super) async fn load_run(app: &App, id: RunId) -> Result<Option<Run>, ApiError> {
    Ok(app
        .archive()
        .read_runs(&[id], |runs| runs.get(id).cloned())
        .await?)
}

pub(super) fn submitter(run: &Run) -> TrashOwners {
    TrashOwners {
        tenant: run.tenant.to_string(),
        users: vec![run.user.to_string()],
        users_tenant: run.submitter_tenant().to_string(),
        is_private: false,
    }
}

pub(super) struct OwnedRun {
    pub owners: TrashOwners,
    /// `None` for a submitted run that has recorded nothing.
    pub summary: Option<RunSummary>,
}

impl Call {
    pub(super) fn tracked_owners(&self, run: &RunSummary) -> TrashOwners {
        let resource = self.run_resource(run);
        TrashOwners {
            tenant: resource.tenant,
            users: vec![resource.user],
            users_tenant: resource.users_tenant,
            is_private: !run.is_shared && platform_run(&run.run).is_none(),
        }
    }

    /// Finds a run that the caller owns or administers.
    pub(super) async fn find_own_run(&self, run: &str) -> Result<OwnedRun, ApiError> {
        let Self { app, identity } = self;
        identity.require(Role::Member)?;
        check_tracked_name(run)?;
        let summary = app.tracking.summary(run).await?;
        let owners = match (submitted_id(run), &summary) {
            (Some(id), _) => {
                let found = load_run(app, id).await?;
                let found = found.filter(|run| identity.may_see(&run.tenant));
                found.map(|found| TrashOwners {
                    users_tenant: self.submitted_resource(run, &found).users_tenant,
                    ..submitter(&found)
                })
            }
            (None, Some(summary)) => {
                let is_visible = app
                    .driver
                    .read(|state| may_see_run(state, identity, summary));
                is_visible.then(|| self.tracked_owners(summary))
            }
            (None, None) => None,
        };
        let owners = owners.ok_or_else(|| {
            ApiError::not_found(format!("{run} does not exist"))
                .hint("see the runs with: platform runs list")
        })?;
        self.require_owners(run, &owners)?;
        Ok(OwnedRun { owners, summary })
    }

    pub(super) fn require_owners(&self, name: &str, owners: &TrashOwners) -> Result<(), ApiError> {
        owners.users.iter().try_for_each(|user| {
            self.require_owner(&Resource {
                users_tenant: owners.users_tenant.clone(),
                ..Resource::new(name, user, &owners.tenant)
            })
        })
    }

    /// Whether the caller's listing of the trash includes the entries of these owners.
    pub(super) fn may_list(&self, owners: &TrashOwners) -> bool {
        let identity = &self.identity;
        let administrator = if owners.is_private {
            Role::PlatformAdmin
        } else {
            Role::TenantAdmin
        };
        identity.role.includes(administrator) && identity.may_see_named(&owners.tenant)
            || owners.users_tenant == identity.tenant.as_str()
                && owners
                    .users
                    .iter()
                    .any(|user| user == identity.user.as_str())
    }

    /// Describes an item that the caller deletes at `now_us`.
    pub(super) fn new_entry(
        &self,
        name: &str,
        owners: &TrashOwners,
        now_us: u64,
        content: TrashContent,
    ) -> TrashEntry {
        TrashEntry::new(
            name,
            owners.clone(),
            self.identity.user.as_str(),
            now_us,
            content,
        )
    }
}
