//! Cluster storage: health, the safety check before removing a coordinator, and backup downloads.

use crate::server::streaming::OctetStream;
use crate::server::{ApiError, App, Call};
use axum::Json;
use axum::body::Body;
use axum::http::StatusCode;
use coordinator_replica::GroupStatus;
use coordinator_replica::files::{RemovalRisk, write_quorum};
use coordinator_tracking::{DiskSpace, hex};
use platform_proto::http::{BackupContents, CoordinatorDisk, FileStoreView, StorageView};
use platform_spec::{INTEGRITY_LEVEL, Role};
use std::collections::BTreeSet;
use std::time::Duration;

/// Garbage collection pauses between a dump and the listing of files, because older clients do not pause it themselves.
const DUMP_PAUSE_NAME: &str = "database dump";
const MAX_DUMP_PAUSE: Duration = Duration::from_secs(1800);

/// Returns the coordinators that respond to heartbeats. Requests to the others would time out.
pub(super) fn reachable(status: &GroupStatus) -> BTreeSet<u64> {
    let responding = status
        .members
        .iter()
        .filter(|one| one.is_active == Some(true));
    responding.map(|one| one.id).collect()
}

fn voters(status: &GroupStatus, members: &BTreeSet<u64>) -> Vec<u64> {
    let voters = status
        .members
        .iter()
        .filter(|one| one.is_voter && members.contains(&one.id));
    voters.map(|one| one.id).collect()
}

fn disk_view(space: &DiskSpace) -> CoordinatorDisk {
    let state = match (space.is_full(), space.is_low()) {
        (true, _) => "full",
        (false, true) => "low",
        (false, false) => "ok",
    };
    CoordinatorDisk {
        state: state.to_owned(),
        free_bytes: space.free_bytes,
        reserve_bytes: space.reserve_bytes,
    }
}

/// Returns file replication and disk health as seen by the leader.
pub async fn view(app: &App, role: Role) -> Option<StorageView> {
    let status = app.driver.status().await.ok()?;
    let members = app.replication.members()?;
    let report = app.replication.report(reachable(&status)).await?;
    let (health, disks) = (report.health, report.disks);
    let is_healthy = |id: &&u64| {
        health.missing.contains_key(*id) && !disks.get(*id).is_some_and(DiskSpace::is_full)
    };
    let spare = |group: Vec<u64>| {
        group
            .iter()
            .filter(is_healthy)
            .count()
            .saturating_sub(write_quorum(group.len()))
    };
    // Count how many more coordinators may fail. Raft needs a majority of voters, and uploads a majority of members.
    let spare = spare(voters(&status, &members)).min(spare(Vec::from_iter(members)));
    let stores = health.missing.iter().map(|(id, missing)| FileStoreView {
        id: *id,
        missing_files: *missing,
        disk: disks.get(id).map(disk_view),
    });
    let in_bucket = report.bucket.as_ref().and_then(|bucket| bucket.files);
    Some(StorageView {
        files: health.total + in_bucket.unwrap_or(0),
        bucket: report.bucket,
        under_replicated: health.under_replicated,
        single_copy: health.single_copy,
        unavailable: health.unavailable,
        unavailable_files: match role.includes(Role::PlatformAdmin) {
            true => report.unavailable,
            false => Vec::new(),
        },
        may_fail: health.may_fail.min(spare),
        coordinators: stores.collect(),
    })
}

/// Rejects the removal of a coordinator that has, or may have, the last copy of a file.
pub async fn check_removal(app: &App, status: &GroupStatus, id: u64) -> Result<(), ApiError> {
    let Some(members) = app
        .replication
        .members()
        .filter(|members| members.contains(&id))
    else {
        return Ok(());
    };
    let references = app.replication.load_references().await;
    let (mut survey, _) = app.replication.survey(&members, &reachable(status)).await;
    let references = match app.blobs.subtract_bucket(&mut survey).await {
        Ok(_) => references.map_err(|error| ("database", error.to_string())),
        Err(error) => Err(("bucket", error.to_string())),
    };
    let mut remaining = voters(status, &members);
    remaining.retain(|voter| *voter != id);
    let wait = "wait until `platform cluster status` shows no under-replicated files";
    let (cause, hint) = match (survey.check_removal(id, &remaining), references) {
        (Err(RemovalRisk::LastCopy(files)), _) => (
            format!("has the last copy of {files} of the stored files"),
            format!("keep the coordinator running, and {wait}"),
        ),
        (Err(RemovalRisk::PossiblyLastCopy(files)), _) => (
            format!("is unreachable, and may have the last copy of {files} of the stored files"),
            format!(
                "start the coordinator, or copy `blobs` from its disk or a backup to another coordinator, and {wait}"
            ),
        ),
        (Err(RemovalRisk::Unknown), _) => (
            "may have the last copy of some files: too few coordinators reported their files"
                .to_owned(),
            "check the other coordinators with `platform cluster status`, and try again".to_owned(),
        ),
        (Ok(()), Err((store, error))) if !survey.health().missing.contains_key(&id) => (
            format!("may have the last copy of some files; the check failed: {error}"),
            format!("try again when the {store} is available"),
        ),
        (Ok(()), _) => return Ok(()),
    };
    Err(ApiError::new(
        StatusCode::CONFLICT,
        "conflict",
        format!("coordinator {id} {cause}"),
    )
    .hint(format!(
        "{hint}. To accept the loss: platform cluster remove {id} --force"
    )))
}

/// GET /v1/cluster/database. Returns a consistent dump of the database, for a backup.
pub async fn database(Call { app, identity }: Call) -> Result<OctetStream, ApiError> {
    identity.require(Role::PlatformAdmin)?;
    app.collector.pause(DUMP_PAUSE_NAME, MAX_DUMP_PAUSE);
    Ok(OctetStream::new(Body::from_stream(
        app.tracking.dump().await?,
    )))
}

/// GET /v1/cluster/files. Lists all stored files, for a backup.
pub async fn files(Call { app, identity }: Call) -> Result<Json<BackupContents>, ApiError> {
    identity.require(Role::PlatformAdmin)?;
    let members = app.replication.members().ok_or_else(|| {
        let message =
            format!("listing all files needs feature level {INTEGRITY_LEVEL} on every coordinator");
        ApiError::new(StatusCode::CONFLICT, "conflict", message)
            .hint("finish the upgrade, or see \"Back up with other tools\" in docs/maintain.md")
    })?;
    app.replication.load_references().await?;
    let reachable = reachable(&app.driver.status().await?);
    let (mut survey, _) = app.replication.survey(&members, &reachable).await;
    let in_bucket = app.blobs.subtract_bucket(&mut survey).await?;
    // Each stored file is on a majority of coordinators, so the list is complete only if a majority responded.
    let responded = survey.health().missing.len();
    if responded < write_quorum(members.len()) {
        let message = format!(
            "only {responded} of {} coordinators listed their files",
            members.len()
        );
        return Err(ApiError::unavailable(message).hint("platform cluster status"));
    }
    app.collector.pause(DUMP_PAUSE_NAME, Duration::ZERO);
    Ok(Json(BackupContents {
        files: survey
            .files()
            .iter()
            .chain(in_bucket.keys())
            .map(|file| hex(file))
            .collect(),
        unavailable: survey.unavailable().map(|file| hex(file)).collect(),
        partial_database: app.collector.is_database_split(),
    }))
}
