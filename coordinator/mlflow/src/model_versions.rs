//! MLflow model version endpoints.
//!
//! Any version whose files are on the platform can be deployed. For external files only the URI is stored.

use crate::entities::{parse_search, respond};
use crate::error::MlflowError;
use crate::files::files_of;
use crate::locations::{ArtifactPath, Owner, folder_prefix};
use crate::registered_models::{self, Search};
use crate::registry::{
    self, STAGES, VERSION_KIND, Version, VersionMetadata, find_version, subject,
};
use crate::request::{Args, Int64, Pair, StringList, into_map};
use crate::{logged_models, manifest, runs};
use axum::Json;
use coordinator_api::server::Call;
use coordinator_api::tracking::changes::Details;
use coordinator_services::credentials::secrets::random_hex;
use coordinator_tracking::search::{FieldType, Grammar, compare};
use coordinator_tracking::{Author, Document, Edits, NewVersion, Selector};
use platform_spec::tracking::Artifact;
use platform_spec::{ModelName, Role};
use serde::Deserialize;
use serde_json::{Value, json};

const PAGE_SIZE: usize = 10_000;
const MAX_PAGE_SIZE: usize = 200_000;

const GRAMMAR: Grammar = Grammar {
    attributes: &[
        ("name", "name", FieldType::Id),
        ("version_number", "version", FieldType::Number),
        ("version", "version", FieldType::Number),
        ("run_id", "run", FieldType::Id),
        ("source_path", "source", FieldType::Text),
        ("creation_timestamp", "created", FieldType::Number),
        ("last_updated_timestamp", "changed", FieldType::Number),
    ],
    has_metrics: false,
    has_params: false,
    has_datasets: false,
    is_strict: true,
};

/// Identifies a model version by name and number.
#[derive(Deserialize)]
pub struct VersionRef {
    name: String,
    version: Int64,
}

impl VersionRef {
    fn number(&self) -> u64 {
        self.version.0.max(0) as u64
    }
}

async fn version_response(
    call: &Call,
    name: &str,
    version: u64,
) -> Result<Json<Value>, MlflowError> {
    let (model, version) = find_version(call, name, version).await?;
    Ok(respond(json!({ "model_version": version.json(&model) })))
}

/// Updates a version's description or tags and writes an audit entry. Requires owning the version or the model.
async fn edit(
    call: &Call,
    args: &VersionRef,
    (action, details): (&str, Details<'_>),
    change: impl FnOnce(&mut VersionMetadata) + Send + 'static,
) -> Result<(), MlflowError> {
    let (model, version) = find_version(call, &args.name, args.number()).await?;
    let version = version.resource(call, &model).await?;
    if call.require_owner(&model.resource(call).await?).is_err() {
        call.require_owner(&version)?;
    }
    let stored = store(call, &args.name, args.number(), change);
    call.audited(action, &version.name, details, stored).await
}

/// Updates a version's metadata. The caller must check authorisation first.
async fn store(
    call: &Call,
    name: &str,
    version: u64,
    change: impl FnOnce(&mut VersionMetadata) + Send + 'static,
) -> Result<(), MlflowError> {
    let (model, current) = find_version(call, name, version).await?;
    let id = format!("{name}/{version}");
    let document = id.clone();
    let store = move |found: Vec<Document>, _| {
        let stored = found.into_iter().next().map(|document| document.read());
        let mut content = stored.transpose()?.unwrap_or(current.content);
        change(&mut content);
        content.changed_us = coordinator_driver::now_us();
        Ok((Edits::default().put(document, &model.name, &content)?, ()))
    };
    call.app
        .tracking
        .update_documents(VERSION_KIND, Selector::Id(&id), store)
        .await?;
    Ok(())
}

#[derive(Deserialize)]
pub struct CreateVersion {
    name: String,
    #[serde(default)]
    source: String,
    run_id: Option<String>,
    run_link: Option<String>,
    model_id: Option<String>,
    description: Option<String>,
    #[serde(default)]
    tags: Vec<Pair>,
}

/// Resolves a source URI to its files and the run that produced them.
async fn resolve_source(
    call: &Call,
    source: &str,
) -> Result<(Vec<Artifact>, Option<String>), MlflowError> {
    let none = Ok((Vec::new(), None));
    let target = if let Some(path) = source.strip_prefix("mlflow-artifacts:/") {
        ArtifactPath::parse(path.trim_start_matches('/'))?
    } else if let Some(path) = source.strip_prefix("runs:/") {
        let (run, path) = path.split_once('/').unwrap_or((path, ""));
        ArtifactPath::parse(&format!("0/{run}/artifacts/{path}"))?
    } else if let Some(id) = logged_models::id_in_uri(source) {
        Some(ArtifactPath {
            owner: Owner::Model(id.to_owned()),
            path: String::new(),
        })
    } else if let Some(version) = source.strip_prefix("models:/") {
        let Some((name, number)) = version.rsplit_once('/') else {
            return none;
        };
        let (_, version) = find_version(call, name, number.parse().unwrap_or_default()).await?;
        return Ok((version.record.files, Some(version.record.run)));
    } else {
        None
    };
    let Some(target) = target else {
        return none;
    };
    let run = match &target.owner {
        Owner::Run(run) => Some(runs::find(call, run).await?.run),
        Owner::Model(id) => logged_models::find(call, id)
            .await?
            .run()
            .map(str::to_owned),
        Owner::Trace(_) => return none,
    };
    let folder = folder_prefix(&target.path);
    let files = files_of(&call.app, &target.owner).await?.into_iter();
    let files = files.filter_map(|file| {
        let path = file.path.strip_prefix(&folder)?.to_owned();
        Some(Artifact { path, ..file })
    });
    Ok((files.collect(), run))
}

/// POST model-versions/create. Adds a version to a model. As with the SDK, any member of its tenant may do so.
pub async fn create(Args(call, args): Args<CreateVersion>) -> Result<Json<Value>, MlflowError> {
    let Call { app, identity } = &call;
    let name = args.name;
    identity.require(Role::Member)?;
    let above = registry::find(&call, &name).await?.content.last_version;
    let (mut files, source_run) = resolve_source(&call, &args.source).await?;
    let run = match args.run_id.filter(|run| !run.is_empty()).or(source_run) {
        // Record no run if the lookup fails, because the run may belong to another tracking server.
        Some(run) => runs::find(&call, &run)
            .await
            .map_or_else(|_| String::new(), |run| run.run),
        None => String::new(),
    };
    let (framework, manifest) = manifest::generate(app, &name, &run, &mut files).await?;
    let version = NewVersion {
        model: name.clone(),
        author: Author {
            user: identity.user.to_string(),
            tenant: identity.tenant.to_string(),
        },
        run,
        framework: framework.to_owned(),
        manifest,
        files,
        above,
        key: random_hex::<16>()?,
    };
    let number = app.tracking.register(version).await?;
    registered_models::store(&call, &name, move |content| {
        content.last_version = content.last_version.max(number);
    })
    .await?;
    let owner = Some(identity.user.to_string());
    store(&call, &name, number, |content| {
        *content = VersionMetadata {
            owner,
            source: args.source,
            model_id: args.model_id.filter(|id| !id.is_empty()),
            run_link: args.run_link.filter(|link| !link.is_empty()),
            description: args.description.unwrap_or_default(),
            tags: into_map(args.tags),
            ..VersionMetadata::default()
        };
    })
    .await?;
    // Avoid a duplicate audit entry: for a valid platform model name, assigning the version number already wrote one.
    if ModelName::new(&name).is_err() {
        call.audit("model.register", &subject(&name, number), &[])
            .await?;
    }
    version_response(&call, &name, number).await
}

/// GET model-versions/get. Returns one version of a registered model.
pub async fn show(Args(call, args): Args<VersionRef>) -> Result<Json<Value>, MlflowError> {
    version_response(&call, &args.name, args.number()).await
}

/// GET model-versions/search. Returns the versions that match a filter, by default by name, then newest first.
pub async fn search(Args(call, search): Args<Search>) -> Result<Json<Value>, MlflowError> {
    let (filter, order) = parse_search(search.filter.as_deref(), &search.order_by.0, &GRAMMAR)?;
    let models = registry::list_models(&call).await?;
    let found = models.iter().flat_map(|model| {
        let versions = model.versions.iter().rev();
        versions.map(move |version| (model, version))
    });
    let mut found: Vec<_> = found
        .filter(|(_, version)| filter.matches(*version))
        .collect();
    found.sort_by(|(_, one), (_, other)| compare(&order, *one, *other));
    let (page, next) = search.page.paginate(found, PAGE_SIZE, MAX_PAGE_SIZE)?;
    let page: Vec<Value> = page
        .iter()
        .map(|(model, version)| version.json(model))
        .collect();
    Ok(respond(
        json!({ "model_versions": page, "next_page_token": next }),
    ))
}

/// Arguments of `model-versions/update`.
#[derive(Deserialize)]
pub struct Update {
    #[serde(flatten)]
    wanted: VersionRef,
    #[serde(default)]
    description: String,
}

/// PATCH model-versions/update. Sets a version's description.
pub async fn update(Args(call, args): Args<Update>) -> Result<Json<Value>, MlflowError> {
    let (name, number) = (args.wanted.name.clone(), args.wanted.number());
    edit(&call, &args.wanted, ("model.describe", &[]), |content| {
        content.description = args.description
    })
    .await?;
    version_response(&call, &name, number).await
}

/// Arguments of `model-versions/transition-stage`.
#[derive(Deserialize)]
pub struct Transition {
    #[serde(flatten)]
    wanted: VersionRef,
    stage: String,
    #[serde(default)]
    archive_existing_versions: bool,
}

fn parse_stage(text: &str) -> Result<&'static str, MlflowError> {
    let mut stages = STAGES.into_iter();
    stages
        .find(|stage| stage.eq_ignore_ascii_case(text))
        .ok_or_else(|| {
            let allowed = STAGES.join(", ");
            MlflowError::invalid(format!("invalid stage {text:?}: expected one of {allowed}"))
        })
}

async fn set_stage(call: &Call, version: &Version, stage: &'static str) -> Result<(), MlflowError> {
    let (name, number) = (&version.record.name, version.record.version);
    let stored = store(call, name, number, |content| {
        content.stage = Some(stage.to_owned())
    });
    let details = [("from", version.stage()), ("to", stage)];
    call.audited("model.stage", &subject(name, number), &details, stored)
        .await
}

/// POST model-versions/transition-stage. Sets a version's MLflow stage, optionally archiving others in that stage.
pub async fn transition(Args(call, args): Args<Transition>) -> Result<Json<Value>, MlflowError> {
    let (name, number) = (args.wanted.name.clone(), args.wanted.number());
    let stage = parse_stage(&args.stage)?;
    let (model, version) = find_version(&call, &name, number).await?;
    // Only the model's owner may change a stage, because stages decide which version users load.
    call.require_owner(&model.resource(&call).await?)?;
    if args.archive_existing_versions {
        for other in &model.versions {
            if other.stage() == stage && other.record.version != number {
                set_stage(&call, other, "Archived").await?;
            }
        }
    }
    set_stage(&call, &version, stage).await?;
    // Bump the model's last-updated time.
    registered_models::store(&call, &name, |_| ()).await?;
    version_response(&call, &name, number).await
}

/// DELETE model-versions/delete. Deletes a version and its aliases. The version number is never reused.
pub async fn delete(Args(call, args): Args<VersionRef>) -> Result<Json<Value>, MlflowError> {
    let number = args.number();
    find_version(&call, &args.name, number).await?;
    registered_models::move_to_trash(&call, args.name, Some(number)).await
}

/// GET model-versions/get-download-uri. Returns the location of a version's files.
pub async fn download_uri(Args(call, args): Args<VersionRef>) -> Result<Json<Value>, MlflowError> {
    let (_, version) = find_version(&call, &args.name, args.number()).await?;
    let source = version.source();
    let uri = match logged_models::id_in_uri(&source) {
        Some(id) => logged_models::find(&call, id).await?.location().to_owned(),
        None => source,
    };
    Ok(respond(json!({ "artifact_uri": uri })))
}

/// A model version tag to set or delete.
#[derive(Deserialize)]
pub struct Tag {
    #[serde(flatten)]
    wanted: VersionRef,
    #[serde(flatten)]
    tag: Pair,
}

/// POST model-versions/set-tag. Sets a tag on a model version.
pub async fn set_tag(Args(call, args): Args<Tag>) -> Result<Json<Value>, MlflowError> {
    let key = args.tag.key.clone();
    let set =
        |content: &mut VersionMetadata| drop(content.tags.insert(args.tag.key, args.tag.value));
    edit(&call, &args.wanted, ("model.tag", &[("key", &key)]), set).await?;
    Ok(respond(json!({})))
}

/// DELETE model-versions/delete-tag. Removes a tag from a model version.
pub async fn delete_tag(Args(call, args): Args<Tag>) -> Result<Json<Value>, MlflowError> {
    let key = args.tag.key.clone();
    let remove = move |content: &mut VersionMetadata| drop(content.tags.remove(&key));
    edit(
        &call,
        &args.wanted,
        ("model.untag", &[("key", &args.tag.key)]),
        remove,
    )
    .await?;
    Ok(respond(json!({})))
}

/// Arguments of `registered-models/get-latest-versions`.
#[derive(Deserialize)]
pub struct LatestQuery {
    name: String,
    #[serde(default)]
    stages: StringList,
}

/// GET and POST registered-models/get-latest-versions. Returns a model's newest version in each requested stage.
pub async fn latest(Args(call, args): Args<LatestQuery>) -> Result<Json<Value>, MlflowError> {
    let stages = args.stages.0.iter().map(|stage| parse_stage(stage));
    let stages: Vec<&str> = stages.collect::<Result<_, _>>()?;
    let model = registry::find(&call, &args.name).await?;
    let latest = model.latest().into_iter();
    let latest = latest.filter(|one| stages.is_empty() || stages.contains(&one.stage()));
    let latest: Vec<Value> = latest.map(|one| one.json(&model)).collect();
    Ok(respond(json!({ "model_versions": latest })))
}

/// Identifies a model version by alias.
#[derive(Deserialize)]
pub struct ByAlias {
    name: String,
    alias: String,
}

/// GET registered-models/alias. Returns the version that an alias points to. `latest` means the newest version.
pub async fn by_alias(Args(call, args): Args<ByAlias>) -> Result<Json<Value>, MlflowError> {
    let model = registry::find(&call, &args.name).await?;
    let newest = model.versions.last().map(|one| one.record.version);
    let number = match args.alias.as_str() {
        "latest" => newest,
        alias => model.content.aliases.get(alias).copied(),
    };
    let number = number.ok_or_else(|| {
        MlflowError::invalid(format!(
            "model {:?} has no alias {:?}",
            args.name, args.alias
        ))
    })?;
    version_response(&call, &args.name, number).await
}
