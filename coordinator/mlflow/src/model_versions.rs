//! Versions of registered models as MLflow's clients know them.
//!
//! A version whose files the platform has can be deployed, however it was registered. Of one whose files are elsewhere only
//! their address is known.

use crate::entities::{answer, searched};
use crate::error::Failure;
use crate::files::files_of;
use crate::locations::{Owner, Place, beneath};
use crate::registered_models::{self, Search, refuse_deployed};
use crate::registry::{self, STAGES, VERSION_KIND, Version, VersionContent, find_version, subject};
use crate::request::{Ask, Pair, Texts, Whole, map};
use crate::{logged_models, manifest, runs};
use axum::Json;
use coordinator_api::server::Call;
use coordinator_api::tracking::changes::{Details, Resource};
use coordinator_services::credentials::secrets::random_hex;
use coordinator_tracking::search::{Grammar, Kind, compare};
use coordinator_tracking::{Author, Document, Edits, NewVersion, Which};
use platform_spec::tracking::Artifact;
use platform_spec::{ModelName, Role};
use serde::Deserialize;
use serde_json::{Value, json};

const PAGE: usize = 10_000;
const LARGEST_PAGE: usize = 200_000;

const GRAMMAR: Grammar = Grammar {
    attributes: &[
        ("name", "name", Kind::Id),
        ("version_number", "version", Kind::Number),
        ("version", "version", Kind::Number),
        ("run_id", "run", Kind::Id),
        ("source_path", "source", Kind::Text),
        ("creation_timestamp", "created", Kind::Number),
        ("last_updated_timestamp", "created", Kind::Number),
    ],
    has_metrics: false,
    has_params: false,
    has_datasets: false,
    is_strict: true,
};

/// A version by its number.
#[derive(Deserialize)]
pub struct ByNumber {
    name: String,
    version: Whole,
}

impl ByNumber {
    fn number(&self) -> u64 {
        self.version.0.max(0) as u64
    }
}

async fn shown(call: &Call, name: &str, version: u64) -> Result<Json<Value>, Failure> {
    let (model, version) = find_version(call, name, version).await?;
    Ok(answer(json!({ "model_version": version.json(&model) })))
}

/// Changes the description or tags of a version, and audits that. The owner of its model may do so, too.
async fn edit(
    call: &Call,
    wanted: &ByNumber,
    (action, details): (&str, Details<'_>),
    change: impl FnOnce(&mut VersionContent) + Send + 'static,
) -> Result<(), Failure> {
    let (model, version) = find_version(call, &wanted.name, wanted.number()).await?;
    let version = version.resource(call, &model).await?;
    if call.require_owner(&model.resource(call).await?).is_err() {
        call.require_owner(&version)?;
    }
    let stored = store(call, &wanted.name, wanted.number(), change);
    call.audited(action, &version.name, details, stored).await
}

/// Stores a change that the caller has authorised.
async fn store(
    call: &Call,
    name: &str,
    version: u64,
    change: impl FnOnce(&mut VersionContent) + Send + 'static,
) -> Result<(), Failure> {
    let (model, known) = find_version(call, name, version).await?;
    let id = format!("{name}/{version}");
    let document = id.clone();
    let store = move |found: Vec<Document>, _| {
        let stored = found.into_iter().next().map(|document| document.read());
        let mut content = stored.transpose()?.unwrap_or(known.content);
        change(&mut content);
        content.changed_us = coordinator_driver::now_us();
        Ok((Edits::default().put(document, &model.name, &content)?, ()))
    };
    call.app
        .tracking
        .change_documents(VERSION_KIND, Which::One(&id), store)
        .await?;
    Ok(())
}

/// A version to register.
#[derive(Deserialize)]
pub struct New {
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

/// Files that a source names, and the run that has made them.
async fn files_at(call: &Call, source: &str) -> Result<(Vec<Artifact>, Option<String>), Failure> {
    let none = Ok((Vec::new(), None));
    let place = if let Some(path) = source.strip_prefix("mlflow-artifacts:/") {
        Place::parse(path.trim_start_matches('/'))?
    } else if let Some(path) = source.strip_prefix("runs:/") {
        let (run, path) = path.split_once('/').unwrap_or((path, ""));
        Place::parse(&format!("0/{run}/artifacts/{path}"))?
    } else if let Some(id) = source
        .strip_prefix("models:/")
        .filter(|id| id.starts_with(logged_models::ID_PREFIX))
    {
        Some(Place {
            owner: Owner::Model(id.to_owned()),
            path: String::new(),
        })
    } else if let Some(version) = source.strip_prefix("models:/") {
        let Some((name, number)) = version.rsplit_once('/') else {
            return none;
        };
        let (_, version) = find_version(call, name, number.parse().unwrap_or_default()).await?;
        return Ok((version.known.files, Some(version.known.run)));
    } else {
        None
    };
    let Some(place) = place else {
        return none;
    };
    let run = match &place.owner {
        Owner::Run(run) => Some(runs::find(call, run).await?.run),
        Owner::Model(id) => logged_models::find(call, id)
            .await?
            .run()
            .map(str::to_owned),
        Owner::Trace(_) => return none,
    };
    let folder = beneath(&place.path);
    let files = files_of(&call.app, &place.owner).await?.into_iter();
    let files = files.filter_map(|file| {
        let path = file.path.strip_prefix(&folder)?.to_owned();
        Some(Artifact { path, ..file })
    });
    Ok((files.collect(), run))
}

/// POST model-versions/create. As with the SDK, every member of the model's tenant may add versions.
pub async fn create(Ask(call, new): Ask<New>) -> Result<Json<Value>, Failure> {
    let Call { app, identity } = &call;
    let name = new.name;
    identity.require(Role::Member)?;
    let above = registry::find(&call, &name).await?.content.last_version;
    let (mut files, made_by) = files_at(&call, &new.source).await?;
    let run = match new.run_id.filter(|run| !run.is_empty()).or(made_by) {
        // It may be one of another server.
        Some(run) => runs::find(&call, &run)
            .await
            .map_or_else(|_| String::new(), |run| run.run),
        None => String::new(),
    };
    let (framework, manifest) = manifest::describe(app, &name, &run, &mut files).await?;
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
        *content = VersionContent {
            owner,
            source: new.source,
            model_id: new.model_id.filter(|id| !id.is_empty()),
            run_link: new.run_link.filter(|link| !link.is_empty()),
            description: new.description.unwrap_or_default(),
            tags: map(new.tags),
            ..VersionContent::default()
        };
    })
    .await?;
    // Versions with a deployable name are audited when the replicated state numbers them.
    if ModelName::new(&name).is_err() {
        call.audit("model.register", &subject(&name, number), &[])
            .await?;
    }
    shown(&call, &name, number).await
}

/// GET model-versions/get.
pub async fn show(Ask(call, wanted): Ask<ByNumber>) -> Result<Json<Value>, Failure> {
    shown(&call, &wanted.name, wanted.number()).await
}

/// GET model-versions/search. By name, the newest first, where no order is asked for.
pub async fn search(Ask(call, search): Ask<Search>) -> Result<Json<Value>, Failure> {
    let (filter, order) = searched(search.filter.as_deref(), &search.order_by.0, &GRAMMAR)?;
    let models = registry::all(&call).await?;
    let found = models.iter().flat_map(|model| {
        let versions = model.versions.iter().rev();
        versions.map(move |version| (model, version))
    });
    let mut found: Vec<_> = found
        .filter(|(_, version)| filter.holds(*version))
        .collect();
    found.sort_by(|(_, one), (_, other)| compare(&order, *one, *other));
    let (page, next) = search.page.cut(found, PAGE, LARGEST_PAGE)?;
    let page: Vec<Value> = page
        .iter()
        .map(|(model, version)| version.json(model))
        .collect();
    Ok(answer(
        json!({ "model_versions": page, "next_page_token": next }),
    ))
}

/// What changes about a version.
#[derive(Deserialize)]
pub struct Update {
    #[serde(flatten)]
    wanted: ByNumber,
    #[serde(default)]
    description: String,
}

/// PATCH model-versions/update.
pub async fn update(Ask(call, new): Ask<Update>) -> Result<Json<Value>, Failure> {
    let (name, number) = (new.wanted.name.clone(), new.wanted.number());
    edit(&call, &new.wanted, ("model.describe", &[]), |content| {
        content.description = new.description
    })
    .await?;
    shown(&call, &name, number).await
}

/// Another stage.
#[derive(Deserialize)]
pub struct Transition {
    #[serde(flatten)]
    wanted: ByNumber,
    stage: String,
    #[serde(default)]
    archive_existing_versions: bool,
}

fn stage_of(text: &str) -> Result<&'static str, Failure> {
    let mut stages = STAGES.into_iter();
    stages
        .find(|stage| stage.eq_ignore_ascii_case(text))
        .ok_or_else(|| {
            let allowed = STAGES.join(", ");
            Failure::invalid(format!(
                "stage {text:?} is not known; allowed are {allowed}"
            ))
        })
}

async fn set_stage(call: &Call, version: &Version, stage: &'static str) -> Result<(), Failure> {
    let (name, number) = (&version.known.name, version.known.version);
    let stored = store(call, name, number, |content| {
        content.stage = Some(stage.to_owned())
    });
    let details = [("from", version.stage()), ("to", stage)];
    call.audited("model.stage", &subject(name, number), &details, stored)
        .await
}

/// POST model-versions/transition-stage.
pub async fn transition(Ask(call, new): Ask<Transition>) -> Result<Json<Value>, Failure> {
    let (name, number) = (new.wanted.name.clone(), new.wanted.number());
    let stage = stage_of(&new.stage)?;
    let (model, version) = find_version(&call, &name, number).await?;
    // Like an alias, a stage decides which version the users of the model load.
    call.require_owner(&model.resource(&call).await?)?;
    if new.archive_existing_versions {
        for other in &model.versions {
            if other.stage() == stage && other.known.version != number {
                set_stage(&call, other, "Archived").await?;
            }
        }
    }
    set_stage(&call, &version, stage).await?;
    // The model shows when that was.
    registered_models::store(&call, &name, |_| ()).await?;
    shown(&call, &name, number).await
}

/// DELETE model-versions/delete. Its aliases go with it, and its number is not used again.
pub async fn delete(Ask(call, old): Ask<ByNumber>) -> Result<Json<Value>, Failure> {
    let number = old.number();
    let (model, version) = find_version(&call, &old.name, number).await?;
    call.require_owner(&version.resource(&call, &model).await?)?;
    let of_model = model.resource(&call).await?;
    let has_alias = model.content.aliases.values().any(|one| *one == number);
    if has_alias || matches!(version.stage(), "Staging" | "Production") {
        call.require_owner(&Resource {
            name: format!("the alias or stage of {}", subject(&old.name, number)),
            ..of_model.clone()
        })?;
    }
    refuse_deployed(&call.app, &old.name, Some(number))?;
    let remove = async {
        registered_models::store(&call, &old.name, move |content| {
            // The model must not pass to the owner of the next version.
            content.owner = Some(of_model.user);
            content.last_version = content.last_version.max(number);
            content.aliases.retain(|_, version| *version != number);
        })
        .await?;
        let removed = call.app.tracking.remove_model(&old.name, Some(number));
        removed.await.map_err(Failure::from)
    };
    call.audited("model.delete", &subject(&old.name, number), &[], remove)
        .await?;
    Ok(answer(json!({})))
}

/// GET model-versions/get-download-uri.
pub async fn download_uri(Ask(call, wanted): Ask<ByNumber>) -> Result<Json<Value>, Failure> {
    let (_, version) = find_version(&call, &wanted.name, wanted.number()).await?;
    let source = version.source();
    let id = source
        .strip_prefix("models:/")
        .filter(|id| id.starts_with(logged_models::ID_PREFIX));
    let uri = match id {
        Some(id) => logged_models::find(&call, id).await?.location().to_owned(),
        None => source,
    };
    Ok(answer(json!({ "artifact_uri": uri })))
}

/// A tag of a version.
#[derive(Deserialize)]
pub struct Tag {
    #[serde(flatten)]
    wanted: ByNumber,
    #[serde(flatten)]
    tag: Pair,
}

/// POST model-versions/set-tag.
pub async fn set_tag(Ask(call, new): Ask<Tag>) -> Result<Json<Value>, Failure> {
    let key = new.tag.key.clone();
    let set = |content: &mut VersionContent| drop(content.tags.insert(new.tag.key, new.tag.value));
    edit(&call, &new.wanted, ("model.tag", &[("key", &key)]), set).await?;
    Ok(answer(json!({})))
}

/// DELETE model-versions/delete-tag.
pub async fn delete_tag(Ask(call, old): Ask<Tag>) -> Result<Json<Value>, Failure> {
    let key = old.tag.key.clone();
    let remove = move |content: &mut VersionContent| drop(content.tags.remove(&key));
    edit(
        &call,
        &old.wanted,
        ("model.untag", &[("key", &old.tag.key)]),
        remove,
    )
    .await?;
    Ok(answer(json!({})))
}

/// Stages whose newest versions are asked for.
#[derive(Deserialize)]
pub struct Latest {
    name: String,
    #[serde(default)]
    stages: Texts,
}

/// GET and POST registered-models/get-latest-versions.
pub async fn latest(Ask(call, wanted): Ask<Latest>) -> Result<Json<Value>, Failure> {
    let stages = wanted.stages.0.iter().map(|stage| stage_of(stage));
    let stages: Vec<&str> = stages.collect::<Result<_, _>>()?;
    let model = registry::find(&call, &wanted.name).await?;
    let latest = model.latest().into_iter();
    let latest = latest.filter(|one| stages.is_empty() || stages.contains(&one.stage()));
    let latest: Vec<Value> = latest.map(|one| one.json(&model)).collect();
    Ok(answer(json!({ "model_versions": latest })))
}

/// A version by its alias.
#[derive(Deserialize)]
pub struct ByAlias {
    name: String,
    alias: String,
}

/// GET registered-models/alias.
pub async fn by_alias(Ask(call, wanted): Ask<ByAlias>) -> Result<Json<Value>, Failure> {
    let model = registry::find(&call, &wanted.name).await?;
    let newest = model.versions.last().map(|one| one.known.version);
    let number = match wanted.alias.as_str() {
        "latest" => newest,
        alias => model.content.aliases.get(alias).copied(),
    };
    let number = number.ok_or_else(|| {
        Failure::invalid(format!(
            "model {:?} has no alias {:?}",
            wanted.name, wanted.alias
        ))
    })?;
    shown(&call, &wanted.name, number).await
}
