//! Authorisation and audit of changes to the tracking database, for both the native and the MLflow API.
//!
//! A tenant sees its runs, experiments and models. Only their owner and the tenant's administrators change them. Every
//! change is audited, except what owners log: metrics, parameters, tags and new files.

use super::permissions::submitted_run;
use crate::server::{ApiError, Call, Ownership};
use coordinator_core::commands::{AuditChange, Command};
use coordinator_core::runs::Run;
use coordinator_tracking::RunSummary;
use platform_spec::tracking::Artifact;
use platform_spec::{Role, TenantName, UserName};

/// Maximum length of a value in an audit entry. Longer values are truncated.
const MAX_AUDITED_CHARS: usize = 1_024;

/// Names and values for an audit entry. Values of tags and descriptions are left out, because they may hold secrets.
pub type Details<'a> = &'a [(&'a str, &'a str)];

/// An owned object in the tracking database, such as a run, experiment or model.
#[derive(Debug, Clone)]
pub struct Resource {
    pub name: String,
    /// The owner's user name. Empty if the object was created by a platform version that did not record owners.
    pub user: String,
    /// The owner's tenant.
    pub users_tenant: String,
    pub tenant: String,
}

impl Resource {
    /// Creates a resource that belongs to its owner's tenant.
    pub fn new(name: impl Into<String>, user: &str, tenant: &str) -> Self {
        Self {
            name: name.into(),
            user: user.to_owned(),
            users_tenant: tenant.to_owned(),
            tenant: tenant.to_owned(),
        }
    }
}

impl Call {
    /// Returns a tracked run's ownership. The owner is its submitter, or else the first user who logged to it.
    pub fn run_resource(&self, run: &RunSummary) -> Resource {
        let submitted = self.app.driver.read(|state| {
            submitted_run(state, run).map(|found| self.submitted_resource(&run.run, &found))
        });
        submitted.unwrap_or_else(|| {
            // Runs from the platform's first version have no tenant. Match them by user name, if the caller's name is
            // unique.
            let is_callers = run.tenant.is_empty()
                && run.user == self.identity.user.as_str()
                && self
                    .app
                    .driver
                    .read(|state| self.identity.has_unique_name(state));
            let tenant = if is_callers {
                self.identity.tenant.as_str()
            } else {
                &run.tenant
            };
            Resource::new(&run.run, &run.user, tenant)
        })
    }

    /// Returns the ownership of a submitted run, which may not be in the database yet.
    pub fn submitted_resource(&self, tracked: &str, run: &Run) -> Resource {
        // A run token has the run's tenant, even if an administrator from another tenant submitted the run.
        let users_tenant = match self.identity.run() == Some(run.id) {
            true => &run.tenant,
            false => run.submitter_tenant(),
        };
        Resource {
            users_tenant: users_tenant.to_string(),
            ..Resource::new(tracked, run.user.as_str(), run.tenant.as_str())
        }
    }

    /// Returns who owns a version of a model of `tenant`: the `recorded` user, or else the owner of its run.
    pub async fn version_owner(
        &self,
        recorded: Option<&str>,
        run: &str,
        tenant: &str,
    ) -> Result<String, ApiError> {
        if let Some(owner) = recorded {
            return Ok(owner.to_owned());
        }
        let run = self.app.tracking.summary(run).await?;
        let run = run.map(|run| self.run_resource(&run));
        let run = run.filter(|run| run.users_tenant == tenant);
        Ok(run.map(|run| run.user).unwrap_or_default())
    }

    pub fn owns(&self, resource: &Resource) -> bool {
        self.identity.user.as_str() == resource.user
            && self.identity.tenant.as_str() == resource.users_tenant
    }

    /// Rejects everybody but the owner and the administrators of the tenant.
    pub fn require_owner(&self, resource: &Resource) -> Result<(), ApiError> {
        let Self { app, identity } = self;
        identity.require(Role::Member)?;
        let name = resource.name.clone();
        let names = (
            UserName::new(&resource.user),
            TenantName::new(&resource.users_tenant),
            TenantName::new(&resource.tenant),
        );
        match &names {
            (Ok(user), Ok(users_tenant), Ok(tenant)) => {
                let owned = Ownership {
                    name,
                    user,
                    users_tenant,
                    tenant,
                };
                app.driver
                    .read(|state| identity.require_owner(state, &owned))
            }
            _ if identity.role.includes(Role::TenantAdmin)
                && identity.may_see_named(&resource.tenant) =>
            {
                Ok(())
            }
            _ => Err(ApiError::forbidden(format!("{name} has no recorded owner"))
                .allowed("role tenant-admin and above")
                .hint("ask an administrator of your tenant")),
        }
    }

    /// Rejects a caller who neither owns the tracked run nor administers its tenant.
    pub fn require_own_run(&self, run: &RunSummary) -> Result<(), ApiError> {
        self.require_owner(&self.run_resource(run))
    }

    /// Checks that the caller may log data to a run, logged model or trace. Logging by anyone but the owner is audited.
    pub async fn authorize_logging(&self, resource: &Resource) -> Result<(), ApiError> {
        self.require_owner(resource)?;
        if self.owns(resource) {
            return Ok(());
        }
        self.audit(
            "tracking.write",
            &resource.name,
            &[("owner", &resource.user)],
        )
        .await
    }

    /// Commits an audit entry and then makes the change, so that a crash cannot leave a change unaudited. If the change
    /// fails, a second audit entry records the failure.
    pub async fn audited<T, E: From<ApiError>>(
        &self,
        action: &str,
        subject: &str,
        details: Details<'_>,
        change: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        self.audit(action, subject, details).await?;
        let result = change.await;
        if result.is_err() {
            self.audit("tracking.failed", subject, &[("action", action)])
                .await?;
        }
        result
    }

    /// Audits the replacement of an artifact, unless its content is unchanged.
    pub async fn audit_replacement(
        &self,
        subject: &str,
        old_sha256: &str,
        new: &Artifact,
    ) -> Result<(), ApiError> {
        if old_sha256 == new.sha256 {
            return Ok(());
        }
        let details = [
            ("path", new.path.as_str()),
            ("from", old_sha256),
            ("to", &new.sha256),
        ];
        self.audit("artifact.replace", subject, &details).await
    }

    pub async fn audit(
        &self,
        action: &str,
        subject: &str,
        details: Details<'_>,
    ) -> Result<(), ApiError> {
        let command = audit_command(action, subject, details);
        if !self.app.supports(command.feature_level()) {
            // During a rolling upgrade, allow the change without an audit entry, so that training scripts do not fail.
            let actor = self.identity.actor();
            tracing::warn!(
                actor,
                action,
                subject,
                "change not written to the audit log: some coordinators are not upgraded yet"
            );
            return Ok(());
        }
        Box::pin(self.app.propose(&self.identity, None, command)).await?;
        Ok(())
    }
}

pub(crate) fn audit_command(action: &str, subject: &str, details: Details<'_>) -> Command {
    // Sanitize the text before it is hashed: PostgreSQL cannot store NUL, and a later fix would break the hash chain.
    let printable = |text: &str| {
        let text: String = text.chars().take(MAX_AUDITED_CHARS).collect();
        text.replace(char::is_control, "\u{fffd}")
    };
    let details = details
        .iter()
        .map(|(name, value)| ((*name).to_owned(), printable(value)));
    Command::AuditChange(AuditChange {
        action: action.to_owned(),
        subject: printable(subject),
        details: details.collect(),
    })
}
