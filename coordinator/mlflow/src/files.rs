//! The stored file lists of runs, logged models and traces.

use crate::error::MlflowError;
use crate::locations::{ArtifactPath, Owner, entries};
use coordinator_api::server::App;
use coordinator_tracking::{Edits, Selector};
use platform_spec::tracking::Artifact;
use serde_json::{Value, json};

/// Document kind for the files of logged models and traces, keyed by owner id and path.
const KIND: &str = "file";

pub(crate) async fn file_sha256(
    app: &App,
    target: &ArtifactPath,
) -> Result<Option<String>, MlflowError> {
    match &target.owner {
        Owner::Run(run) => Ok(app.tracking.artifact(run, &target.path).await?),
        Owner::Model(id) | Owner::Trace(id) => {
            let id = format!("{id}/{}", target.path);
            let found = app.tracking.documents(KIND, Selector::Id(&id)).await?.pop();
            let file = found.map(|file| file.read::<Artifact>()).transpose()?;
            Ok(file.map(|file| file.sha256))
        }
    }
}

/// Lists the files of a run, model or trace, sorted by path.
pub async fn files_of(app: &App, owner: &Owner) -> Result<Vec<Artifact>, MlflowError> {
    match owner {
        Owner::Run(run) => Ok(app.tracking.artifacts(run).await?),
        Owner::Model(id) | Owner::Trace(id) => {
            let found = app.tracking.documents(KIND, Selector::Scope(id)).await?;
            let mut files: Vec<Artifact> = found
                .iter()
                .map(|file| file.read())
                .collect::<Result<_, _>>()?;
            files.sort_by(|one, other| one.path.cmp(&other.path));
            Ok(files)
        }
    }
}

pub(crate) async fn save_file(
    app: &App,
    target: &ArtifactPath,
    file: Artifact,
) -> Result<(), MlflowError> {
    match &target.owner {
        Owner::Run(run) => app.tracking.put_artifact(run, file).await?,
        Owner::Model(id) | Owner::Trace(id) => {
            let (id, scope) = (format!("{id}/{}", file.path), id.clone());
            let name = id.clone();
            let put = move |_, _| Ok((Edits::default().put(id, scope, &file)?, ()));
            app.tracking
                .update_documents(KIND, Selector::Id(&name), put)
                .await?;
        }
    }
    Ok(())
}

/// Removes files of a logged model or trace. Those of a run go to the trash instead.
pub(crate) async fn remove_files(
    app: &App,
    owner: &Owner,
    paths: Vec<String>,
) -> Result<(), MlflowError> {
    if let Owner::Model(id) | Owner::Trace(id) = owner {
        let edits = paths.iter().fold(Edits::default(), |edits, path| {
            edits.remove(format!("{id}/{path}"))
        });
        app.tracking
            .update_documents(KIND, Selector::Scope(id), |_, _| Ok((edits, ())))
            .await?;
    }
    Ok(())
}

/// Removes the file entries of a deleted logged model or trace.
pub async fn remove_all_files(app: &App, owner: &Owner) -> Result<(), MlflowError> {
    let files = files_of(app, owner).await?;
    remove_files(
        app,
        owner,
        files.into_iter().map(|file| file.path).collect(),
    )
    .await
}

/// Lists the direct children of `folder` as JSON, prepending `prefix` to each path.
pub fn list_folder(files: &[Artifact], folder: &str, prefix: &str) -> Vec<Value> {
    let files = files
        .iter()
        .map(|file| (file.path.as_str(), file.size_bytes));
    let found = entries(files, folder).into_iter();
    found
        .map(|(path, size_bytes)| {
            let path = format!("{prefix}{path}");
            match size_bytes {
                Some(size_bytes) => {
                    json!({ "path": path, "is_dir": false, "file_size": size_bytes })
                }
                None => json!({ "path": path, "is_dir": true }),
            }
        })
        .collect()
}
