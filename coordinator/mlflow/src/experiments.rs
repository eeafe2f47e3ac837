//! Experiments: named groups of a tenant's runs. Runs without an experiment, including those submitted to the platform,
//! appear in the default experiment `0`.

use crate::entities::{Tags, ms, pairs, parse_search, respond};
use crate::error::MlflowError;
use crate::request::{Args, Page, Pair, StringList, into_map};
use axum::Json;
use coordinator_api::server::{App, Call, Identity};
use coordinator_api::tracking::changes::{Details, Resource};
use coordinator_tracking::search::{Entity, Field, FieldType, FieldValue, Grammar, Stage, compare};
use coordinator_tracking::{Document, Edits, Selector, TrackingError};
use futures::TryFutureExt as _;
use platform_spec::Role;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

const KIND: &str = "experiment";
pub const DEFAULT_ID: &str = "0";
const DEFAULT_NAME: &str = "Default";
const MAX_NAME_CHARS: usize = 500;
const MAX_PAGE_SIZE: usize = 50_000;

const GRAMMAR: Grammar = Grammar {
    attributes: &[
        ("name", "name", FieldType::Text),
        ("experiment_id", "id", FieldType::Id),
        ("creation_time", "created", FieldType::Number),
        ("last_update_time", "changed", FieldType::Number),
    ],
    has_metrics: false,
    has_params: false,
    has_datasets: false,
    is_strict: true,
};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct ExperimentData {
    name: String,
    /// The user who created the experiment. `None` if it was created before owners were recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    owner: Option<String>,
    /// Custom artifact location outside the platform.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    location: Option<String>,
    #[serde(default)]
    tags: Tags,
    changed_us: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    deleted_us: Option<u64>,
}

#[derive(Debug, Clone)]
pub struct Experiment {
    pub id: String,
    tenant: String,
    created_us: u64,
    content: ExperimentData,
}

impl Experiment {
    fn from_document(document: Document) -> Result<Self, TrackingError> {
        let content = document.read()?;
        let id = match document.id.split_once('/') {
            Some((id, _)) => id.to_owned(),
            None => document.id,
        };
        Ok(Self {
            id,
            tenant: document.scope,
            created_us: document.created_us,
            content,
        })
    }

    fn default_for(tenant: &str) -> Self {
        Self {
            id: DEFAULT_ID.to_owned(),
            tenant: tenant.to_owned(),
            created_us: 0,
            content: ExperimentData {
                name: DEFAULT_NAME.to_owned(),
                owner: None,
                location: None,
                tags: Tags::new(),
                changed_us: 0,
                deleted_us: None,
            },
        }
    }

    pub fn location(&self) -> String {
        let custom = self.content.location.clone();
        custom.unwrap_or_else(|| format!("mlflow-artifacts:/{}", self.id))
    }

    /// Fails if the experiment is deleted.
    pub fn require_active(&self) -> Result<(), MlflowError> {
        match self.content.deleted_us {
            None => Ok(()),
            Some(_) => Err(MlflowError::invalid(format!(
                "experiment {} is deleted; restore it first",
                self.id
            ))),
        }
    }

    fn json(&self) -> Value {
        json!({
            "experiment_id": self.id,
            "name": self.content.name,
            "artifact_location": self.location(),
            "lifecycle_stage": match self.content.deleted_us { None => "active", Some(_) => "deleted" },
            "creation_time": ms(self.created_us),
            "last_update_time": ms(self.content.changed_us),
            "tags": pairs(&self.content.tags),
        })
    }
}

impl Entity for Experiment {
    fn field_value(&self, field: &Field) -> Option<FieldValue<'_>> {
        match field {
            Field::Attribute("name") => Some(FieldValue::text(&self.content.name)),
            Field::Attribute("id") => Some(FieldValue::text(&self.id)),
            Field::Attribute("created") => Some(FieldValue::Number(ms(self.created_us) as f64)),
            Field::Attribute("changed") => {
                Some(FieldValue::Number(ms(self.content.changed_us) as f64))
            }
            Field::Tag(name) => self.content.tags.get(name).map(FieldValue::text),
            _ => None,
        }
    }
}

/// Returns the experiment's document id. Each tenant has its own default experiment.
fn document_id(id: &str, identity: &Identity) -> String {
    match id {
        DEFAULT_ID => format!("{DEFAULT_ID}/{}", identity.tenant),
        id => id.to_owned(),
    }
}

/// Converts an experiment id to the form stored on a run, which is empty for the default experiment.
pub fn stored_id(id: &str) -> &str {
    if id == DEFAULT_ID { "" } else { id }
}

/// Reverses [`stored_id`].
pub fn public_id(stored: &str) -> &str {
    if stored.is_empty() {
        DEFAULT_ID
    } else {
        stored
    }
}

/// Looks up an experiment, checking read access.
pub async fn find(app: &App, identity: &Identity, id: &str) -> Result<Experiment, MlflowError> {
    let document = document_id(id, identity);
    let found = app
        .tracking
        .documents(KIND, Selector::Id(&document))
        .await?;
    let found = found
        .into_iter()
        .next()
        .map(Experiment::from_document)
        .transpose()?;
    let found = found.filter(|one| identity.may_see_named(&one.tenant));
    match found {
        Some(found) => Ok(found),
        None if id == DEFAULT_ID => Ok(Experiment::default_for(identity.tenant.as_str())),
        None => Err(MlflowError::unknown("experiment", id)),
    }
}

/// Returns the storage scope of an experiment's documents. It includes the tenant, since each has an experiment `0`.
pub fn scope(call: &Call, experiment: &str) -> String {
    format!("{experiment}/{}", call.identity.tenant)
}

async fn list_all(app: &App, identity: &Identity) -> Result<Vec<Experiment>, MlflowError> {
    let tenant = identity.tenant.as_str();
    let found = app
        .tracking
        .documents(KIND, Selector::Scope(tenant))
        .await?;
    let mut found: Vec<Experiment> = found
        .into_iter()
        .map(Experiment::from_document)
        .collect::<Result<_, _>>()?;
    if !found.iter().any(|one| one.id == DEFAULT_ID) {
        found.insert(0, Experiment::default_for(tenant));
    }
    Ok(found)
}

#[derive(Deserialize)]
pub struct NewExperiment {
    name: String,
    artifact_location: Option<String>,
    #[serde(default)]
    tags: Vec<Pair>,
}

/// POST experiments/create. Creates an experiment in the caller's tenant.
pub async fn create(Args(call, args): Args<NewExperiment>) -> Result<Json<Value>, MlflowError> {
    let Call { app, identity } = &call;
    identity.require(Role::Member)?;
    check_name(&args.name)?;
    let location = args
        .artifact_location
        .filter(|location| !location.is_empty());
    if location
        .as_deref()
        .is_some_and(|location| location.starts_with("mlflow-artifacts:"))
    {
        return Err(MlflowError::invalid(
            "artifact_location must not use the mlflow-artifacts scheme; omit it to store artifacts on the \
             platform",
        ));
    }
    let content = ExperimentData {
        name: args.name.clone(),
        owner: Some(identity.user.to_string()),
        location,
        tags: into_map(args.tags),
        changed_us: coordinator_driver::now_us(),
        deleted_us: None,
    };
    let tenant = identity.tenant.to_string();
    let scope = tenant.clone();
    let create = move |found: Vec<Document>, count: u64| {
        check_name_unused(&found, &content.name)?;
        let id = (count + 1).to_string();
        Ok((Edits::default().put(&id, &scope, &content)?, id))
    };
    let id = app
        .tracking
        .update_documents(KIND, Selector::Scope(&tenant), create)
        .await?;
    call.audit("experiment.create", &subject(&id), &[("name", &args.name)])
        .await?;
    Ok(respond(json!({ "experiment_id": id })))
}

fn check_name(name: &str) -> Result<(), MlflowError> {
    if name.trim().is_empty() || name.chars().count() > MAX_NAME_CHARS {
        return Err(MlflowError::invalid(format!(
            "experiment name must have 1 to {MAX_NAME_CHARS} characters"
        )));
    }
    Ok(())
}

fn check_name_unused(found: &[Document], name: &str) -> Result<(), TrackingError> {
    let existing = found.iter().find(|one| one.body["name"] == name);
    if name == DEFAULT_NAME || existing.is_some() {
        let is_deleted = existing.is_some_and(|one| one.body.get("deleted_us").is_some());
        let hint = if is_deleted {
            "; that experiment is deleted and can be restored"
        } else {
            ""
        };
        return Err(TrackingError::Exists(format!(
            "an experiment named {name:?} already exists{hint}"
        )));
    }
    Ok(())
}

#[derive(Deserialize)]
pub struct ExperimentId {
    experiment_id: String,
}

/// GET experiments/get. Returns the experiment with the given id.
pub async fn show(Args(call, args): Args<ExperimentId>) -> Result<Json<Value>, MlflowError> {
    let found = find(&call.app, &call.identity, &args.experiment_id).await?;
    Ok(respond(json!({ "experiment": found.json() })))
}

#[derive(Deserialize)]
pub struct ByName {
    experiment_name: String,
}

/// GET experiments/get-by-name. Returns the experiment with the given name.
pub async fn by_name(Args(call, args): Args<ByName>) -> Result<Json<Value>, MlflowError> {
    let name = args.experiment_name;
    let mut all = list_all(&call.app, &call.identity).await?.into_iter();
    let found = all.find(|one| one.content.name == name);
    let unknown = || MlflowError::not_found(format!("experiment {name:?} not found"));
    Ok(respond(
        json!({ "experiment": found.ok_or_else(unknown)?.json() }),
    ))
}

#[derive(Deserialize)]
pub struct Search {
    filter: Option<String>,
    #[serde(default)]
    order_by: StringList,
    #[serde(default)]
    view_type: ViewType,
    #[serde(flatten)]
    page: Page,
}

/// Selects whether a search returns active entities, deleted entities or both.
#[derive(Debug, Clone, Copy, Default, Deserialize)]
pub enum ViewType {
    #[default]
    #[serde(rename = "ACTIVE_ONLY")]
    Active,
    #[serde(rename = "DELETED_ONLY")]
    Deleted,
    #[serde(rename = "ALL")]
    All,
}

impl From<ViewType> for Stage {
    fn from(view: ViewType) -> Self {
        match view {
            ViewType::Active => Self::Active,
            ViewType::Deleted => Self::Deleted,
            ViewType::All => Self::All,
        }
    }
}

/// GET and POST experiments/search. Returns a page of the experiments that match a filter.
pub async fn search(Args(call, search): Args<Search>) -> Result<Json<Value>, MlflowError> {
    if search.page.max_results.is_none() {
        return Err(MlflowError::invalid(format!(
            "max_results is required and must be between 1 and {MAX_PAGE_SIZE}"
        )));
    }
    let (filter, order) = parse_search(search.filter.as_deref(), &search.order_by.0, &GRAMMAR)?;
    let mut found = list_all(&call.app, &call.identity).await?;
    found.retain(|one| {
        let is_deleted = one.content.deleted_us.is_some();
        let in_view = match search.view_type {
            ViewType::Active => !is_deleted,
            ViewType::Deleted => is_deleted,
            ViewType::All => true,
        };
        in_view && filter.matches(one)
    });
    // The default order is most recently updated first.
    found.sort_by_key(|one| std::cmp::Reverse((one.content.changed_us, one.created_us)));
    found.sort_by(|one, other| compare(&order, one, other));
    let (page, next) = search.page.paginate(found, MAX_PAGE_SIZE, MAX_PAGE_SIZE)?;
    let page: Vec<Value> = page.iter().map(Experiment::json).collect();
    Ok(respond(
        json!({ "experiments": page, "next_page_token": next }),
    ))
}

pub fn subject(id: &str) -> String {
    format!("experiment-{id}")
}

/// Looks up an experiment, checking that the caller may rename, delete or restore it.
async fn find_owned(call: &Call, id: &str) -> Result<Experiment, MlflowError> {
    let current = find(&call.app, &call.identity, id).await?;
    let resource = match &current.content.owner {
        Some(owner) => Resource::new("", owner, &current.tenant),
        None => match call
            .app
            .tracking
            .first_run_per_user(id, true)
            .await?
            .first()
        {
            Some(first) => call.run_resource(first),
            None => Resource::new("", "", &current.tenant),
        },
    };
    call.require_owner(&Resource {
        name: format!("experiment {:?}", current.content.name),
        tenant: current.tenant.clone(),
        ..resource
    })?;
    Ok(current)
}

/// Updates an experiment and writes an audit entry.
async fn change(
    call: &Call,
    current: Experiment,
    (action, details): (&str, Details<'_>),
    change: impl FnOnce(&mut ExperimentData, &[Document]) -> Result<(), TrackingError> + Send + 'static,
) -> Result<(), MlflowError> {
    let Call { app, identity } = call;
    identity.require(Role::Member)?;
    let (document, tenant) = (document_id(&current.id, identity), current.tenant.clone());
    let (subject, name) = (subject(&current.id), current.content.name.clone());
    let details = [&[("name", name.as_str())], details].concat();
    let store = move |found: Vec<Document>, _| {
        let stored = found.iter().find(|one| one.id == document);
        let mut content = match stored {
            Some(stored) => stored.read()?,
            None => current.content,
        };
        change(&mut content, &found)?;
        content.changed_us = coordinator_driver::now_us();
        Ok((
            Edits::default().put(&document, &current.tenant, &content)?,
            (),
        ))
    };
    let stored = app
        .tracking
        .update_documents(KIND, Selector::Scope(&tenant), store);
    call.audited(action, &subject, &details, stored.err_into())
        .await
}

fn reject_default(id: &str, action: &str) -> Result<(), MlflowError> {
    if id == DEFAULT_ID {
        return Err(MlflowError::invalid(format!(
            "the default experiment cannot be {action}"
        )));
    }
    Ok(())
}

#[derive(Deserialize)]
pub struct Rename {
    experiment_id: String,
    new_name: String,
}

/// POST experiments/update. Renames an experiment.
pub async fn rename(Args(call, args): Args<Rename>) -> Result<Json<Value>, MlflowError> {
    reject_default(&args.experiment_id, "renamed")?;
    check_name(&args.new_name)?;
    let current = find_owned(&call, &args.experiment_id).await?;
    let name = args.new_name.clone();
    change(
        &call,
        current,
        ("experiment.rename", &[("to", &args.new_name)]),
        move |content, all| {
            if content.name != name {
                check_name_unused(all, &name)?;
            }
            content.name = name;
            Ok(())
        },
    )
    .await?;
    Ok(respond(json!({})))
}

/// POST experiments/delete. Marks an experiment and its runs as deleted. They can be restored together.
pub async fn delete(Args(call, args): Args<ExperimentId>) -> Result<Json<Value>, MlflowError> {
    let id = args.experiment_id;
    reject_default(&id, "deleted")?;
    let current = find_owned(&call, &id).await?;
    for run in call.app.tracking.first_run_per_user(&id, false).await? {
        call.require_owner(&Resource {
            name: format!("a run of experiment {:?}", current.content.name),
            ..call.run_resource(&run)
        })?;
    }
    let at_us = current
        .content
        .deleted_us
        .unwrap_or_else(coordinator_driver::now_us);
    change(
        &call,
        current,
        ("experiment.delete", &[]),
        move |content, _| {
            content.deleted_us.get_or_insert(at_us);
            Ok(())
        },
    )
    .await?;
    call.app
        .tracking
        .set_experiment_runs_deleted(&id, at_us, true)
        .await?;
    Ok(respond(json!({})))
}

/// POST experiments/restore. Restores a deleted experiment and the runs that were deleted with it.
pub async fn restore(Args(call, args): Args<ExperimentId>) -> Result<Json<Value>, MlflowError> {
    let id = args.experiment_id;
    let current = find_owned(&call, &id).await?;
    change(
        &call,
        current.clone(),
        ("experiment.restore", &[]),
        |content, _| {
            content.deleted_us = None;
            Ok(())
        },
    )
    .await?;
    if let Some(deleted_us) = current.content.deleted_us {
        call.app
            .tracking
            .set_experiment_runs_deleted(&id, deleted_us, false)
            .await?;
    }
    Ok(respond(json!({})))
}

/// An experiment tag to set or delete.
#[derive(Deserialize)]
pub struct SetTag {
    experiment_id: String,
    #[serde(flatten)]
    tag: Pair,
}

/// POST experiments/set-experiment-tag. Sets a tag. Any member may, because shared scripts do so on every run.
pub async fn set_tag(Args(call, args): Args<SetTag>) -> Result<Json<Value>, MlflowError> {
    let current = find(&call.app, &call.identity, &args.experiment_id).await?;
    let Pair { key, value } = args.tag.clone();
    change(
        &call,
        current,
        ("experiment.tag", &[("key", &args.tag.key)]),
        |content, _| {
            content.tags.insert(key, value);
            Ok(())
        },
    )
    .await?;
    Ok(respond(json!({})))
}

/// POST experiments/delete-experiment-tag. Removes a tag from an experiment.
pub async fn delete_tag(Args(call, args): Args<SetTag>) -> Result<Json<Value>, MlflowError> {
    let current = find(&call.app, &call.identity, &args.experiment_id).await?;
    let key = args.tag.key.clone();
    change(
        &call,
        current,
        ("experiment.untag", &[("key", &args.tag.key)]),
        move |content, _| {
            let missing = || TrackingError::NotFound(format!("the experiment has no tag {key:?}"));
            content.tags.remove(&key).map(drop).ok_or_else(missing)
        },
    )
    .await?;
    Ok(respond(json!({})))
}
