//! Files that MLflow's clients keep: those of a run are its artifacts, as everybody sees them.
//!
//! They are sent as downloads, so that a page among them cannot act as whoever opens it.

use crate::entities::answer;
use crate::error::Failure;
use crate::files::{address_at, files_of, forget, keep, listed};
use crate::locations::{Owner, Place, beneath, check_inner};
use crate::request::Ask;
use crate::runs::{self, ById, find};
use crate::{logged_models, traces};
use axum::Json;
use axum::body::Body;
use axum::extract::{Path, Request};
use axum::http::{HeaderName, header};
use axum::response::{IntoResponse, Response};
use coordinator_api::server::media_types::media_type;
use coordinator_api::server::{ApiError, App, Call};
use coordinator_api::tracking::changes::Resource;
use coordinator_tracking::check_not_log;
use futures::TryStreamExt as _;
use platform_spec::LARGEST_BLOB_BYTES;
use platform_spec::tracking::Artifact;
use serde::Deserialize;
use serde_json::{Value, json};

/// What the files belong to, if the caller may see it.
async fn resource(call: &Call, owner: &Owner) -> Result<Resource, Failure> {
    Ok(match owner {
        Owner::Run(run) => call.run_resource(&find(call, run).await?),
        Owner::Model(id) => logged_models::find(call, id).await?.resource(),
        Owner::Trace(id) => traces::find(call, id).await?.resource(),
    })
}

fn protect_log(owner: &Owner, path: &str) -> Result<(), ApiError> {
    match owner {
        Owner::Run(run) => check_not_log(run, path).map_err(ApiError::forbidden),
        Owner::Model(_) | Owner::Trace(_) => Ok(()),
    }
}

fn nothing_at(path: &str) -> Failure {
    let shown: String = path.chars().take(200).collect();
    Failure::missing(format!("there is no file {shown:?}"))
}

/// PUT mlflow-artifacts/artifacts/PATH.
pub async fn write(
    call: Call,
    Path(params): Path<Vec<(String, String)>>,
    request: Request,
) -> Result<(), Failure> {
    let path = last(params);
    let place = Place::parse(&path)?.filter(|place| !place.path.is_empty());
    let place = place.ok_or_else(|| {
        Failure::invalid(format!(
            "{path:?} belongs to no run; allowed are paths below the artifact_uri of a run or a model"
        ))
    })?;
    let resource = resource(&call, &place.owner).await?;
    protect_log(&place.owner, &place.path)?;
    call.authorize_logging(&resource).await?;
    let bytes = request.into_body().into_data_stream();
    let bytes = bytes.map_err(std::io::Error::other);
    let (sha256, size_bytes) = call.app.blobs.take(bytes, LARGEST_BLOB_BYTES).await?;
    let file = Artifact {
        path: place.path.clone(),
        sha256,
        size_bytes,
    };
    if let Some(old) = address_at(&call.app, &place).await? {
        call.audit_replacement(&resource.name, &old, &file).await?;
    }
    keep(&call.app, &place, file).await
}

/// The part of the path behind the version of the API.
fn last(params: Vec<(String, String)>) -> String {
    params
        .into_iter()
        .last()
        .map(|(_, path)| path)
        .unwrap_or_default()
}

/// GET mlflow-artifacts/artifacts/PATH.
pub async fn read(
    call: Call,
    Path(params): Path<Vec<(String, String)>>,
) -> Result<Response, Failure> {
    let path = last(params);
    let place = Place::parse(&path)?.ok_or_else(|| nothing_at(&path))?;
    resource(&call, &place.owner).await?;
    send(&call.app, &place).await
}

async fn send(app: &App, place: &Place) -> Result<Response, Failure> {
    let mut files = files_of(app, &place.owner).await?.into_iter();
    let file = files.find(|file| file.path == place.path);
    let file = file.ok_or_else(|| nothing_at(&place.path))?;
    let bytes = app.blobs.get(&file.sha256).await?;
    let name = file.path.rsplit('/').next().unwrap_or_default();
    let headers = [
        (header::CONTENT_LENGTH, file.size_bytes.to_string()),
        (header::CONTENT_TYPE, media_type(name).to_owned()),
        (header::CONTENT_DISPOSITION, attachment(name)),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff".to_owned()),
        (header::CONTENT_SECURITY_POLICY, "sandbox".to_owned()),
    ];
    let headers: [(HeaderName, String); 5] = headers;
    let body = Body::from_stream(bytes.map_err(std::io::Error::other));
    Ok((headers, body).into_response())
}

/// A download under this name, whatever letters it has.
fn attachment(name: &str) -> String {
    let name: String = form_urlencoded::byte_serialize(name.as_bytes()).collect();
    format!("attachment; filename*=UTF-8''{}", name.replace('+', "%20"))
}

/// DELETE mlflow-artifacts/artifacts/PATH: a file, or a folder with all that is in it.
pub async fn remove(
    call: Call,
    Path(params): Path<Vec<(String, String)>>,
) -> Result<Json<Value>, Failure> {
    let path = last(params);
    let place = Place::parse(&path)?.ok_or_else(|| nothing_at(&path))?;
    let resource = resource(&call, &place.owner).await?;
    call.require_owner(&resource)?;
    let folder = beneath(&place.path);
    let files = files_of(&call.app, &place.owner).await?.into_iter();
    let paths = files.map(|file| file.path);
    let is_meant = |path: &String| *path == place.path || path.starts_with(&folder);
    let paths: Vec<String> = paths.filter(is_meant).collect();
    for path in &paths {
        protect_log(&place.owner, path)?;
    }
    let count = paths.len().to_string();
    let details = [("path", place.path.as_str()), ("files", &count)];
    let remove = forget(&call.app, &place.owner, paths);
    call.audited("artifact.delete", &resource.name, &details, remove)
        .await?;
    Ok(answer(json!({})))
}

/// A folder.
#[derive(Deserialize)]
pub struct Folder {
    #[serde(default)]
    path: String,
}

/// GET mlflow-artifacts/artifacts?path=. Paths of the answer are those in the folder.
pub async fn list(Ask(call, folder): Ask<Folder>) -> Result<Json<Value>, Failure> {
    let Some(place) = Place::parse(&folder.path)? else {
        return Ok(answer(json!({})));
    };
    resource(&call, &place.owner).await?;
    let files = files_of(&call.app, &place.owner).await?;
    Ok(answer(json!({ "files": listed(&files, &place.path, "") })))
}

/// A folder of a run.
#[derive(Deserialize)]
pub struct OfRun {
    #[serde(flatten)]
    run: ById,
    #[serde(default)]
    path: String,
}

/// GET artifacts/list. Paths of the answer are those in the run.
pub async fn list_of_run(Ask(call, wanted): Ask<OfRun>) -> Result<Json<Value>, Failure> {
    let folder = wanted.path.trim_end_matches('/');
    check_inner(folder)?;
    let run = find(&call, wanted.run.id()?).await?;
    let files = files_of(&call.app, &Owner::Run(run.run.clone())).await?;
    let files = listed(&files, folder, &beneath(folder));
    Ok(answer(
        json!({ "root_uri": runs::artifact_uri(&run), "files": files }),
    ))
}

/// GET /get-artifact: a file of a run, for the browser.
pub async fn of_run(Ask(call, wanted): Ask<OfRun>) -> Result<Response, Failure> {
    check_inner(&wanted.path)?;
    let run = find(&call, wanted.run.id()?).await?.run;
    let place = Place {
        owner: Owner::Run(run),
        path: wanted.path,
    };
    send(&call.app, &place).await
}
