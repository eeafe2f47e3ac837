//! Handlers that update, hold and release runs and arrays. Each previews its command, so a dry run has the same checks.

mod previews;

use super::arrays::visible_array;
use super::handlers::visible_run;
use crate::server::params::{array_id, run_id};
use crate::server::{ApiError, Call, IdempotencyKey, Ownership};
use axum::Json;
use axum::extract::Path;
use coordinator_admission::runs::SpecUpdate;
use coordinator_core::commands::{Command, HoldRuns, ReleaseRuns, UpdateRuns};
use platform_proto::http::{
    HoldRunRequest, ReleaseRunRequest, RunChangeResponse, UpdateRunRequest,
};
use platform_spec::{Role, Submission};
use previews::Preview;

type Response = Result<Json<RunChangeResponse>, ApiError>;

/// POST /v1/runs/{run}/update. Changes the priority or time limits of a run.
pub async fn update_run(
    call: Call,
    Path(id): Path<String>,
    key: IdempotencyKey,
    Json(request): Json<UpdateRunRequest>,
) -> Response {
    Change::authorize(call, Submission::Run(run_id(&id)?), key)
        .await?
        .update(request)
        .await
}

/// POST /v1/arrays/{array}/update. Changes the priority or time limits of an array's runs.
pub async fn update_array(
    call: Call,
    Path(id): Path<String>,
    key: IdempotencyKey,
    Json(request): Json<UpdateRunRequest>,
) -> Response {
    Change::authorize(call, Submission::Array(array_id(&id)?), key)
        .await?
        .update(request)
        .await
}

/// POST /v1/runs/{run}/hold. Keeps a run from starting.
pub async fn hold_run(
    call: Call,
    Path(id): Path<String>,
    key: IdempotencyKey,
    Json(request): Json<HoldRunRequest>,
) -> Response {
    Change::authorize(call, Submission::Run(run_id(&id)?), key)
        .await?
        .hold(request)
        .await
}

/// POST /v1/arrays/{array}/hold. Keeps an array's runs from starting.
pub async fn hold_array(
    call: Call,
    Path(id): Path<String>,
    key: IdempotencyKey,
    Json(request): Json<HoldRunRequest>,
) -> Response {
    Change::authorize(call, Submission::Array(array_id(&id)?), key)
        .await?
        .hold(request)
        .await
}

/// POST /v1/runs/{run}/release. Removes the hold from a run.
pub async fn release_run(
    call: Call,
    Path(id): Path<String>,
    key: IdempotencyKey,
    Json(request): Json<ReleaseRunRequest>,
) -> Response {
    Change::authorize(call, Submission::Run(run_id(&id)?), key)
        .await?
        .release(request)
        .await
}

/// POST /v1/arrays/{array}/release. Removes the holds from an array's runs.
pub async fn release_array(
    call: Call,
    Path(id): Path<String>,
    key: IdempotencyKey,
    Json(request): Json<ReleaseRunRequest>,
) -> Response {
    Change::authorize(call, Submission::Array(array_id(&id)?), key)
        .await?
        .release(request)
        .await
}

/// A request from the target's owner, or from an administrator of its tenant.
struct Change {
    call: Call,
    target: Submission,
    key: Option<String>,
    is_owner: bool,
}

impl Change {
    async fn authorize(
        call: Call,
        target: Submission,
        key: IdempotencyKey,
    ) -> Result<Self, ApiError> {
        let Call { app, identity } = &call;
        identity.require(Role::Member)?;
        let first = match target {
            Submission::Run(run) => run,
            Submission::Array(array) => array.first_run(),
        };

        let is_owner = app
            .archive()
            .read_runs(&[first], |runs| {
                let state = runs.state_of(first);
                let ownership: Ownership<'_> = match target {
                    Submission::Run(id) => visible_run(state, identity, id)?.into(),
                    Submission::Array(id) => visible_array(state, identity, id)?.into(),
                };
                identity.require_owner(runs.state, &ownership)?;
                Ok::<_, ApiError>(identity.owns(ownership.user, ownership.users_tenant))
            })
            .await??;

        Ok(Self {
            call,
            target,
            key: key.validate()?,
            is_owner,
        })
    }

    async fn update(self, request: UpdateRunRequest) -> Response {
        let Call { app, identity } = &self.call;
        let command = UpdateRuns {
            target: self.target,
            update: SpecUpdate {
                priority: request.priority,
                priority_class: request.priority_class,
                time_limit_ms: request.time_limit_ms,
                total_time_limit_ms: request.total_time_limit_ms,
            },
            role: identity.role,
        };

        let (preview, nodes) = app.driver.read(|state| previews::update(state, &command))?;
        previews::check_agents(app, &nodes)?;
        self.finish(Command::UpdateRuns(command), preview, request.dry_run)
            .await
    }

    async fn hold(self, request: HoldRunRequest) -> Response {
        let Call { app, identity } = &self.call;
        let command = HoldRuns {
            target: self.target,
            by: identity.user.clone(),
            reason: request.reason.filter(|reason| !reason.is_empty()),
            release_role: if self.is_owner {
                Role::Member
            } else {
                identity.role
            },
        };

        let preview = app.driver.read(|state| previews::hold(state, &command))?;
        self.finish(Command::HoldRuns(command), preview, request.dry_run)
            .await
    }

    async fn release(self, request: ReleaseRunRequest) -> Response {
        let Call { app, identity } = &self.call;
        let command = ReleaseRuns {
            target: self.target,
            role: identity.role,
        };

        let preview = app
            .driver
            .read(|state| previews::release(state, &command))?;
        self.finish(Command::ReleaseRuns(command), preview, request.dry_run)
            .await
    }

    async fn finish(self, command: Command, preview: Preview, dry_run: bool) -> Response {
        if !dry_run {
            self.call
                .app
                .propose(&self.call.identity, self.key, command)
                .await?;
        }
        Ok(Json(RunChangeResponse {
            id: self.target.to_string(),
            changed: preview.changed as u64,
            dry_run,
            warnings: preview.warnings,
        }))
    }
}
