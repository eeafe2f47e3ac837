//! Handlers to list, set and delete volumes.

use crate::server::{ApiError, App, Call, IdempotencyKey, Identity};
use axum::Json;
use axum::extract::Path;
use coordinator_admission::volumes::unknown_volume;
use coordinator_core::commands::{Command, DeleteVolume, SetVolume};
use platform_proto::http::{Volume, VolumeChange, VolumeList};
use platform_spec::Role;

/// Returns a volume without the tenants that the caller may not see, or `None` if the caller has no access.
fn view(identity: &Identity, volume: &Volume) -> Option<Volume> {
    let mut volume = volume.clone();
    volume
        .readers
        .retain(|tenant| identity.may_see_named(tenant));
    volume
        .writers
        .retain(|tenant| identity.may_see_named(tenant));
    let has_access = !volume.readers.is_empty() || !volume.writers.is_empty();
    (has_access || identity.role.includes(Role::PlatformAdmin)).then_some(volume)
}

fn find(app: &App, identity: &Identity, name: &str) -> Result<Json<Volume>, ApiError> {
    let volume = app
        .driver
        .read(|state| view(identity, state.volumes().get(name)?));
    Ok(Json(volume.ok_or_else(|| unknown_volume(name))?))
}

/// GET /v1/volumes. Lists the volumes that the caller's tenants may use.
pub async fn list(Call { app, identity }: Call) -> Json<VolumeList> {
    let volumes = app.driver.read(|state| {
        let volumes = state.volumes().values();
        volumes
            .filter_map(|volume| view(&identity, volume))
            .collect()
    });
    Json(VolumeList { volumes })
}

/// GET /v1/volumes/{volume}. Shows one volume.
pub async fn show(
    Call { app, identity }: Call,
    Path(name): Path<String>,
) -> Result<Json<Volume>, ApiError> {
    find(&app, &identity, &name)
}

/// PUT /v1/volumes/{volume}. Creates or changes a volume.
pub async fn set(
    Call { app, identity }: Call,
    Path(name): Path<String>,
    key: IdempotencyKey,
    Json(change): Json<VolumeChange>,
) -> Result<Json<Volume>, ApiError> {
    identity.require(Role::PlatformAdmin)?;
    let command = Command::SetVolume(SetVolume {
        name: name.clone(),
        change,
    });
    app.propose(&identity, key.validate()?, command).await?;
    find(&app, &identity, &name)
}

/// DELETE /v1/volumes/{volume}. Deletes a volume's definition, and returns the remaining volumes.
pub async fn delete(
    call: Call,
    Path(name): Path<String>,
    key: IdempotencyKey,
) -> Result<Json<VolumeList>, ApiError> {
    call.identity.require(Role::PlatformAdmin)?;
    let command = Command::DeleteVolume(DeleteVolume { name });
    call.app
        .propose(&call.identity, key.validate()?, command)
        .await?;
    Ok(list(call).await)
}
