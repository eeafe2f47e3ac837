//! Stores the saves of workspaces' folders.
//!
//! A workspace has one document, which names all its blobs and belongs to no run. So garbage collection keeps exactly
//! those blobs, and neither deleting a run nor reading one reaches them.

mod record;

use crate::provisioning::files::FileScope;
use crate::server::{ApiError, App};
use crate::tracking::pending_uploads::is_lost;
use coordinator_core::state::State;
use coordinator_core::workspaces::Workspace;
use coordinator_driver::now_us;
use coordinator_tracking::{Document, Edits, Selector, TrackingError};
use platform_proto::agent::OpenFolderResponse;
use platform_proto::http::SavedFolder;
use platform_proto::workspace_saves::{SaveOutcome, SaveReport, Snapshot, folder_key};
use platform_spec::{NodeName, RankKey};
use record::{Record, Writer};
use tonic::Status;

const KIND: &str = "workspace-folder";
/// How long a start waits for the previous attempt's final save. It holds its GPUs meanwhile.
const MAX_WAIT_US: u64 = 3_600 * 1_000_000;

/// Fails unless the calling agent runs the given node.
pub type CheckNode<'a> = &'a (dyn Fn(&NodeName) -> Result<(), Status> + Sync);

/// Rejects a start if the next leader would not find the saves, and would start from the uploaded folder.
pub fn check_available(app: &App) -> Result<(), ApiError> {
    if app.collector.is_database_split() {
        return Err(ApiError::invalid(
            "workspaces cannot be saved, because the coordinators share no database",
        )
        .hint("ask an administrator to move the cluster to PostgreSQL"));
    }
    Ok(())
}

pub async fn view(app: &App, workspace: &Workspace) -> Result<SavedFolder, ApiError> {
    let (record, is_saving) = load_with_status(app, &key_of(workspace)).await?;
    Ok(record.view(is_saving))
}

/// Drops the saves and their key. Garbage collection then frees the blobs. Idempotent.
pub async fn delete(app: &App, workspace: &Workspace) -> Result<(), ApiError> {
    Ok(update(app, &key_of(workspace), |record| {
        *record = Record::deleted()
    })
    .await?)
}

/// Hands the folder to a starting attempt, once the previous one has made its final save or is lost.
pub async fn open(
    app: &App,
    (key, epoch): (RankKey, u64),
    files: &FileScope,
    check_node: CheckNode<'_>,
) -> Result<OpenFolderResponse, Status> {
    let stale = || Status::failed_precondition(format!("epoch {epoch} is stale"));
    let found = app.driver.read(|state| {
        WorkspaceAttempt::find(state, key, epoch).filter(|found| is_assigned(state, &found.writer))
    });
    let WorkspaceAttempt {
        writer,
        folder,
        tenant,
        placed_us,
    } = found.ok_or_else(stale)?;
    check_node(&writer.node)?;
    check_available(app).map_err(|error| Status::not_found(error.body.message))?;
    let (record, is_saving) = load_with_status(app, &folder).await.map_err(unavailable)?;
    if let Some(holder) = record
        .holder()
        .filter(|holder| is_saving && holder.epoch != epoch)
    {
        let detail = record
            .error
            .as_ref()
            .map(|error| format!(" ({error})"))
            .unwrap_or_default();
        let waiting_for = format!("node {} is still saving{detail}", holder.node);
        if now_us().saturating_sub(placed_us) > MAX_WAIT_US {
            return Err(Status::not_found(format!(
                "after an hour, {waiting_for}; start the workspace again later"
            )));
        }
        return Ok(OpenFolderResponse {
            waiting_for,
            ..OpenFolderResponse::default()
        });
    }
    let opened = update(app, &folder, move |record| {
        record.tenant = tenant;
        record.open(writer)
    });
    let plan = opened.await.map_err(unavailable)?;
    let plan = plan.ok_or_else(|| {
        Status::not_found("the workspace's folder is deleted, or belongs to a later start")
    })?;
    let needed = plan
        .snapshot
        .iter()
        .chain(plan.recovered.iter().map(|late| &late.snapshot))
        .flat_map(|snapshot| snapshot.blobs())
        .collect();
    let forbidden = files.forbidden(app, needed).await.map_err(unavailable)?;
    files.grant(app, forbidden).await.map_err(unavailable)?;
    Ok(OpenFolderResponse {
        plan_json: serde_json::to_string(&plan).map_err(unavailable)?,
        ..OpenFolderResponse::default()
    })
}

/// Records a save whose blobs are uploaded. The attempt's run may be archived or deleted by now.
pub async fn save(
    app: &App,
    folder: &str,
    (key, epoch): (RankKey, u64),
    report: SaveReport,
    files: &FileScope,
    check_node: CheckNode<'_>,
) -> Result<SaveOutcome, Status> {
    let record = load(app, folder).await.map_err(unavailable)?;
    if record.is_deleted {
        return Ok(SaveOutcome::Accepted);
    }
    let found = app
        .driver
        .read(|state| WorkspaceAttempt::find(state, key, epoch));
    let (writer, tenant) = match (record.writer(key, epoch), found) {
        (Some(writer), _) => (writer.clone(), record.tenant.clone()),
        (None, Some(found)) if found.folder == folder => (found.writer, found.tenant),
        _ => return Ok(SaveOutcome::UnknownAttempt),
    };
    check_node(&writer.node)?;
    let unused = &report.uploaded
        - &report
            .snapshot
            .as_ref()
            .map(Snapshot::blobs)
            .unwrap_or_default();
    let foreign = files
        .forbidden(app, unused.clone())
        .await
        .map_err(unavailable)?;
    app.collector
        .protect_briefly(&unused - &foreign)
        .await
        .map_err(unavailable)?;
    if let Some(snapshot) = &report.snapshot {
        // The node deletes its copy after the final save, so that one also checks the blobs of earlier saves.
        let blobs = match report.is_final || report.is_partial {
            true => snapshot.blobs(),
            false => &snapshot.blobs() - &record.saved_blobs(),
        };
        let mut missing = files
            .forbidden(app, blobs.clone())
            .await
            .map_err(unavailable)?;
        let allowed = &blobs - &missing;
        missing.extend(
            app.collector
                .protect_briefly(allowed)
                .await
                .map_err(unavailable)?,
        );
        if !missing.is_empty() {
            return Ok(SaveOutcome::Missing(missing));
        }
    }
    let saved = update(app, folder, move |record| {
        record.tenant = tenant;
        record.save(writer, report, now_us())
    });
    saved.await.map_err(unavailable)
}

struct WorkspaceAttempt {
    writer: Writer,
    folder: String,
    tenant: String,
    placed_us: u64,
}

impl WorkspaceAttempt {
    fn find(state: &State, key: RankKey, epoch: u64) -> Option<Self> {
        let run = state.runs().get(&key.run)?;
        let workspace = run.spec.launch.workspace.as_ref()?;
        let attempt = run
            .attempt(key.attempt)
            .filter(|attempt| attempt.epoch.0 == epoch)?;
        let node = attempt.members.get(key.member as usize)?.node.clone();
        Some(Self {
            writer: Writer {
                key,
                epoch,
                node,
                is_finished: false,
            },
            folder: folder_key(run.user.as_str(), &workspace.name, workspace.id),
            tenant: run.tenant.to_string(),
            placed_us: attempt.placed_us,
        })
    }
}

fn key_of(workspace: &Workspace) -> String {
    folder_key(workspace.user.as_str(), &workspace.name, workspace.id)
}

fn is_assigned(state: &State, writer: &Writer) -> bool {
    state
        .nodes()
        .get(&writer.node)
        .is_some_and(|node| node.members.contains(&writer.key))
}

/// Loads a record, and returns whether a final save is still to be expected.
async fn load_with_status(app: &App, folder: &str) -> Result<(Record, bool), TrackingError> {
    let may_save = |holder: &Writer| {
        app.driver.read(|state| {
            !is_lost(state, &holder.node)
                && (is_assigned(state, holder)
                    || app.agent_sessions.has_unsent(holder.key, &holder.node) != Some(false))
        })
    };
    let record = load(app, folder).await?;
    match record.holder().map(may_save) {
        // The node may have nothing left to send because its final save arrived just after the record was read.
        Some(false) => {
            let record = load(app, folder).await?;
            let is_saving = record.holder().is_some_and(may_save);
            Ok((record, is_saving))
        }
        is_saving => Ok((record, is_saving.is_some())),
    }
}

fn decode(found: &[Document]) -> Result<Record, TrackingError> {
    found
        .first()
        .map_or_else(|| Ok(Record::default()), Document::read)
}

async fn load(app: &App, folder: &str) -> Result<Record, TrackingError> {
    decode(&app.tracking.documents(KIND, Selector::Id(folder)).await?)
}

async fn update<T: Send + 'static>(
    app: &App,
    folder: &str,
    change: impl FnOnce(&mut Record) -> T + Send + 'static,
) -> Result<T, TrackingError> {
    let id = folder.to_owned();
    let updated = app
        .tracking
        .update_documents(KIND, Selector::Id(folder), move |found, _| {
            let mut record = decode(&found)?;
            let result = change(&mut record);
            Ok((Edits::default().put(id, KIND, &record)?, result))
        });
    updated.await
}

fn unavailable(error: impl ToString) -> Status {
    Status::unavailable(error.to_string())
}
