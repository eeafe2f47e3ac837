//! Handlers that move the tracking database from SQLite to PostgreSQL.

use crate::server::{ApiError, Call};
use axum::Json;
use coordinator_tracking::{Database, TrackingError};
use platform_spec::Role;
use platform_spec::database_move::{DatabaseMove, DatabaseMoveRequest, MovePhase};

/// POST /v1/storage/database-move. Starts or resumes the move.
pub async fn start(
    call: Call,
    Json(request): Json<DatabaseMoveRequest>,
) -> Result<Json<DatabaseMove>, ApiError> {
    let Call { app, identity } = &call;
    identity.require(Role::PlatformAdmin)?;
    let target = Database::postgres(&request.url)?;
    if app.collector.is_database_split() {
        let coordinators = app.driver.read(|state| state.cluster().coordinators.len());
        return Err(ApiError::invalid(format!(
            "each of the {coordinators} coordinators has its own SQLite database, and these cannot be merged"
        ))
        .allowed("a platform with one coordinator")
        .hint("see \"Move to PostgreSQL\" in docs/install.md"));
    }
    let plan = app
        .tracking
        .plan_move(&target)
        .await
        .map_err(target_error)?;
    if request.dry_run || plan.phase == MovePhase::Done {
        return Ok(Json(plan));
    }
    call.audit("storage.move-database", &plan.target, &[])
        .await?;
    app.tracking
        .start_move(target, plan)
        .map(Json)
        .map_err(target_error)
}

/// GET /v1/storage/database-move. Returns the progress.
pub async fn status(Call { app, identity }: Call) -> Result<Json<DatabaseMove>, ApiError> {
    identity.require(Role::PlatformAdmin)?;
    Ok(Json(app.tracking.move_status()))
}

/// Reports a problem with the target as an invalid request. The usual conversion would announce a platform outage.
fn target_error(error: TrackingError) -> ApiError {
    match error {
        TrackingError::Unavailable(cause) | TrackingError::Unusable(cause) => {
            ApiError::invalid(format!("the coordinator cannot use the database: {cause}"))
        }
        TrackingError::Exists(message) => ApiError::invalid(message),
        other => other.into(),
    }
}
