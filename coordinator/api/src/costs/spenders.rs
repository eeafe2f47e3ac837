//! Ties a caller's work to their limits, and keeps a limited token from spending outside them.
//!
//! Such a token may have its owner's name, and so own runs, schedules and releases that its limits do not cover.

use crate::server::{ApiError, App, Identity};
use coordinator_admission::releases::Goal;
use coordinator_core::commands::{Command, ReleaseRuns, ScheduleChange, UpdateRuns};
use coordinator_core::state::State;
use platform_spec::{Role, RunId, Spender, Submission};

impl App {
    /// Returns whose limits and budgets the caller's new runs count towards.
    pub(crate) fn spender(&self, identity: &Identity) -> Option<Spender> {
        self.driver
            .read(|state| state.spender_of(&identity.user, &identity.token))
    }

    /// Rejects a limited caller who wants to enter a run outside their limits, where they would find its GPUs and token.
    pub(crate) fn check_run_within_token_limits(
        &self,
        identity: &Identity,
        id: RunId,
    ) -> Result<(), ApiError> {
        self.driver.read(|state| match state.runs().get(&id) {
            Some(run) => require_covered(
                state,
                identity,
                run.spec.spender.as_ref(),
                &format!("enter {id}"),
            ),
            None => Ok(()),
        })
    }

    /// Rejects a limited caller's command if it leads to spending that their limits do not cover.
    pub(crate) fn check_command_within_token_limits(
        &self,
        identity: &Identity,
        command: &Command,
    ) -> Result<(), ApiError> {
        self.driver.read(|state| {
            let (spender, action) = match command {
                Command::CreateToken(create) if create.token.role == Role::Viewer => return Ok(()),
                Command::CreateToken(_) | Command::CreateLimitedToken(_) => {
                    (None, "create tokens with a role above viewer")
                }
                Command::Deploy(deploy) if deploy.request.goal == Goal::Production => {
                    return require_no_budget(state, identity);
                }
                Command::RenewToken(_) => (None, "renew tokens"),
                Command::ChangeSchedule(command)
                    if matches!(
                        command.change,
                        ScheduleChange::Start | ScheduleChange::Resume
                    ) =>
                {
                    (
                        state.schedule(&command.key)?.spec.spender.as_ref(),
                        "start or resume this schedule",
                    )
                }
                Command::UpdateRuns(UpdateRuns { target, .. })
                | Command::ReleaseRuns(ReleaseRuns { target, .. }) => {
                    let id = match target {
                        Submission::Run(id) => *id,
                        Submission::Array(array) => array.first_run(),
                    };
                    let Some(run) = state.runs().get(&id) else {
                        return Ok(());
                    };
                    (run.spec.spender.as_ref(), "update or release this run")
                }
                Command::Scale(scale) => {
                    let release = state
                        .deployments()
                        .get(&scale.model)
                        .and_then(|deployment| deployment.releases.get(&scale.version));
                    let Some(release) = release else {
                        return Ok(());
                    };
                    (release.spec.request.spender.as_ref(), "scale this release")
                }
                _ => return Ok(()),
            };
            require_covered(state, identity, spender, action)
        })
    }
}

/// A spent budget must not take production down, so production would spend it without bound.
fn require_no_budget(state: &State, identity: &Identity) -> Result<(), ApiError> {
    let limits = state.limits_of_token(&identity.token);
    match limits.iter().find(|id| state.budget(id).is_ok()) {
        Some(id) => Err(ApiError::forbidden(format!(
            "{id} has a budget, so it cannot deploy to production"
        ))
        .allowed("--staging")
        .hint("production keeps running when a budget is spent; use a token without --budget")),
        None => Ok(()),
    }
}

/// Requires that what `spender` spends counts towards each of the caller's token limits.
fn require_covered(
    state: &State,
    identity: &Identity,
    spender: Option<&Spender>,
    action: &str,
) -> Result<(), ApiError> {
    let escaped = state
        .limits_of_token(&identity.token)
        .iter()
        .find(|id| spender.is_none_or(|spender| !spender.limited_tokens.contains(id)));

    match escaped {
        Some(id) => Err(ApiError::forbidden(format!(
            "{id} has a budget or a GPU limit, so it cannot {action}"
        ))
        .allowed("runs, schedules and releases that were submitted with this token")
        .hint("ask the token's owner to do it")),
        None => Ok(()),
    }
}
