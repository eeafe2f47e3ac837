//! Experiments: names under which a tenant gathers runs. Runs of none are those of the default experiment, `0`, of which
//! everybody sees their own and those of the platform.

use crate::entities::{Tags, answer, ms, pairs, searched};
use crate::error::Failure;
use crate::request::{Ask, Page, Pair, Texts, map};
use axum::Json;
use coordinator_api::server::{App, Call, Identity};
use coordinator_api::tracking::changes::{Details, Resource};
use coordinator_tracking::search::{Cell, Entity, Field, Grammar, Kind, Stage, compare};
use coordinator_tracking::{Document, Edits, TrackingError, Which};
use futures::TryFutureExt as _;
use platform_spec::Role;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

const KIND: &str = "experiment";
/// Id of the default experiment.
pub const DEFAULT: &str = "0";
const DEFAULT_NAME: &str = "Default";
const LONGEST_NAME: usize = 500;
const MOST: usize = 50_000;

const GRAMMAR: Grammar = Grammar {
    attributes: &[
        ("name", "name", Kind::Text),
        ("experiment_id", "id", Kind::Id),
        ("creation_time", "created", Kind::Number),
        ("last_update_time", "changed", Kind::Number),
    ],
    has_metrics: false,
    has_params: false,
    has_datasets: false,
    is_strict: true,
};

/// What is stored of an experiment.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Content {
    name: String,
    /// The user who created it. Earlier releases recorded none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    owner: Option<String>,
    /// Where its files are, if somebody keeps them elsewhere.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    location: Option<String>,
    #[serde(default)]
    tags: Tags,
    changed_us: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    deleted_us: Option<u64>,
}

/// An experiment.
#[derive(Debug, Clone)]
pub struct Experiment {
    /// Id, as clients write it.
    pub id: String,
    tenant: String,
    created_us: u64,
    content: Content,
}

impl Experiment {
    fn of(document: Document) -> Result<Self, TrackingError> {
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

    fn default_of(tenant: &str) -> Self {
        Self {
            id: DEFAULT.to_owned(),
            tenant: tenant.to_owned(),
            created_us: 0,
            content: Content {
                name: DEFAULT_NAME.to_owned(),
                owner: None,
                location: None,
                tags: Tags::new(),
                changed_us: 0,
                deleted_us: None,
            },
        }
    }

    /// Where it keeps files.
    pub fn location(&self) -> String {
        let own = self.content.location.clone();
        own.unwrap_or_else(|| format!("mlflow-artifacts:/{}", self.id))
    }

    /// Refuses one that is deleted.
    pub fn require_active(&self) -> Result<(), Failure> {
        match self.content.deleted_us {
            None => Ok(()),
            Some(_) => Err(Failure::invalid(format!(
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
    fn cell(&self, field: &Field) -> Option<Cell<'_>> {
        match field {
            Field::Attribute("name") => Some(Cell::text(&self.content.name)),
            Field::Attribute("id") => Some(Cell::text(&self.id)),
            Field::Attribute("created") => Some(Cell::Number(ms(self.created_us) as f64)),
            Field::Attribute("changed") => Some(Cell::Number(ms(self.content.changed_us) as f64)),
            Field::Tag(name) => self.content.tags.get(name).map(Cell::text),
            _ => None,
        }
    }
}

/// Name of the document. Each tenant has a default experiment of its own.
fn document_id(id: &str, identity: &Identity) -> String {
    match id {
        DEFAULT => format!("{DEFAULT}/{}", identity.tenant),
        id => id.to_owned(),
    }
}

/// What a run says of its experiment.
pub fn stored_id(id: &str) -> &str {
    if id == DEFAULT { "" } else { id }
}

/// The experiment that a run names.
pub fn shown_id(stored: &str) -> &str {
    if stored.is_empty() { DEFAULT } else { stored }
}

/// An experiment that the caller may see.
pub async fn find(app: &App, identity: &Identity, id: &str) -> Result<Experiment, Failure> {
    let document = document_id(id, identity);
    let found = app.tracking.documents(KIND, Which::One(&document)).await?;
    let found = found.into_iter().next().map(Experiment::of).transpose()?;
    let found = found.filter(|one| identity.may_see_named(&one.tenant));
    match found {
        Some(found) => Ok(found),
        None if id == DEFAULT => Ok(Experiment::default_of(identity.tenant.as_str())),
        None => Err(Failure::unknown("experiment", id)),
    }
}

/// What lists the things of an experiment: those of the default one are each tenant's own.
pub fn scope(call: &Call, experiment: &str) -> String {
    format!("{experiment}/{}", call.identity.tenant)
}

async fn all(app: &App, identity: &Identity) -> Result<Vec<Experiment>, Failure> {
    let tenant = identity.tenant.as_str();
    let found = app.tracking.documents(KIND, Which::Of(tenant)).await?;
    let mut found: Vec<Experiment> = found
        .into_iter()
        .map(Experiment::of)
        .collect::<Result<_, _>>()?;
    if !found.iter().any(|one| one.id == DEFAULT) {
        found.insert(0, Experiment::default_of(tenant));
    }
    Ok(found)
}

/// An experiment to create.
#[derive(Deserialize)]
pub struct New {
    name: String,
    artifact_location: Option<String>,
    #[serde(default)]
    tags: Vec<Pair>,
}

/// POST experiments/create.
pub async fn create(Ask(call, new): Ask<New>) -> Result<Json<Value>, Failure> {
    let Call { app, identity } = &call;
    identity.require(Role::Member)?;
    check_name(&new.name)?;
    let location = new
        .artifact_location
        .filter(|location| !location.is_empty());
    if location
        .as_deref()
        .is_some_and(|location| location.starts_with("mlflow-artifacts:"))
    {
        return Err(Failure::invalid(
            "artifact_location names a folder of the platform, which it chooses itself; leave it out",
        ));
    }
    let content = Content {
        name: new.name.clone(),
        owner: Some(identity.user.to_string()),
        location,
        tags: map(new.tags),
        changed_us: coordinator_driver::now_us(),
        deleted_us: None,
    };
    let tenant = identity.tenant.to_string();
    let scope = tenant.clone();
    let create = move |found: Vec<Document>, count: u64| {
        refuse_taken(&found, &content.name)?;
        let id = (count + 1).to_string();
        Ok((Edits::default().put(&id, &scope, &content)?, id))
    };
    let id = app
        .tracking
        .change_documents(KIND, Which::Of(&tenant), create)
        .await?;
    call.audit("experiment.create", &subject(&id), &[("name", &new.name)])
        .await?;
    Ok(answer(json!({ "experiment_id": id })))
}

fn check_name(name: &str) -> Result<(), Failure> {
    if name.trim().is_empty() || name.chars().count() > LONGEST_NAME {
        return Err(Failure::invalid(format!(
            "the name of an experiment has 1 to {LONGEST_NAME} characters"
        )));
    }
    Ok(())
}

fn refuse_taken(found: &[Document], name: &str) -> Result<(), TrackingError> {
    let is_taken = found.iter().find(|one| one.body["name"] == name);
    if name == DEFAULT_NAME || is_taken.is_some() {
        let is_deleted = is_taken.is_some_and(|one| one.body.get("deleted_us").is_some());
        let hint = if is_deleted {
            "; it is deleted, and can be restored"
        } else {
            ""
        };
        return Err(TrackingError::Exists(format!(
            "an experiment named {name:?} exists already{hint}"
        )));
    }
    Ok(())
}

/// An experiment by its id.
#[derive(Deserialize)]
pub struct ById {
    experiment_id: String,
}

/// GET experiments/get.
pub async fn show(Ask(call, wanted): Ask<ById>) -> Result<Json<Value>, Failure> {
    let found = find(&call.app, &call.identity, &wanted.experiment_id).await?;
    Ok(answer(json!({ "experiment": found.json() })))
}

/// An experiment by its name.
#[derive(Deserialize)]
pub struct ByName {
    experiment_name: String,
}

/// GET experiments/get-by-name.
pub async fn by_name(Ask(call, wanted): Ask<ByName>) -> Result<Json<Value>, Failure> {
    let name = wanted.experiment_name;
    let mut all = all(&call.app, &call.identity).await?.into_iter();
    let found = all.find(|one| one.content.name == name);
    let unknown = || Failure::missing(format!("no experiment is named {name:?}"));
    Ok(answer(
        json!({ "experiment": found.ok_or_else(unknown)?.json() }),
    ))
}

/// A search for experiments.
#[derive(Deserialize)]
pub struct Search {
    filter: Option<String>,
    #[serde(default)]
    order_by: Texts,
    #[serde(default)]
    view_type: View,
    #[serde(flatten)]
    page: Page,
}

/// Whether deleted things are searched.
#[derive(Debug, Clone, Copy, Default, Deserialize)]
pub enum View {
    /// Only others.
    #[default]
    #[serde(rename = "ACTIVE_ONLY")]
    Active,
    /// Only they.
    #[serde(rename = "DELETED_ONLY")]
    Deleted,
    /// Both.
    #[serde(rename = "ALL")]
    All,
}

impl From<View> for Stage {
    fn from(view: View) -> Self {
        match view {
            View::Active => Self::Active,
            View::Deleted => Self::Deleted,
            View::All => Self::All,
        }
    }
}

/// GET and POST experiments/search.
pub async fn search(Ask(call, search): Ask<Search>) -> Result<Json<Value>, Failure> {
    if search.page.max_results.is_none() {
        return Err(Failure::invalid(format!(
            "max_results is missing; allowed are 1 to {MOST}"
        )));
    }
    let (filter, order) = searched(search.filter.as_deref(), &search.order_by.0, &GRAMMAR)?;
    let mut found = all(&call.app, &call.identity).await?;
    found.retain(|one| {
        let is_deleted = one.content.deleted_us.is_some();
        let is_wanted = match search.view_type {
            View::Active => !is_deleted,
            View::Deleted => is_deleted,
            View::All => true,
        };
        is_wanted && filter.holds(one)
    });
    // The last to change first, where no order is asked for.
    found.sort_by_key(|one| std::cmp::Reverse((one.content.changed_us, one.created_us)));
    found.sort_by(|one, other| compare(&order, one, other));
    let (page, next) = search.page.cut(found, MOST, MOST)?;
    let page: Vec<Value> = page.iter().map(Experiment::json).collect();
    Ok(answer(
        json!({ "experiments": page, "next_page_token": next }),
    ))
}

/// An experiment as the audit log names it.
pub fn subject(id: &str) -> String {
    format!("experiment-{id}")
}

/// An experiment that the caller may rename, delete or restore.
async fn find_own(call: &Call, id: &str) -> Result<Experiment, Failure> {
    let known = find(&call.app, &call.identity, id).await?;
    let resource = match &known.content.owner {
        Some(owner) => Resource::new("", owner, &known.tenant),
        None => match call.app.tracking.first_runs_of(id, true).await?.first() {
            Some(first) => call.run_resource(first),
            None => Resource::new("", "", &known.tenant),
        },
    };
    call.require_owner(&Resource {
        name: format!("experiment {:?}", known.content.name),
        tenant: known.tenant.clone(),
        ..resource
    })?;
    Ok(known)
}

/// Changes an experiment, and audits that.
async fn change(
    call: &Call,
    known: Experiment,
    (action, details): (&str, Details<'_>),
    change: impl FnOnce(&mut Content, &[Document]) -> Result<(), TrackingError> + Send + 'static,
) -> Result<(), Failure> {
    let Call { app, identity } = call;
    identity.require(Role::Member)?;
    let (document, tenant) = (document_id(&known.id, identity), known.tenant.clone());
    let (subject, name) = (subject(&known.id), known.content.name.clone());
    let details = [&[("name", name.as_str())], details].concat();
    let store = move |found: Vec<Document>, _| {
        let stored = found.iter().find(|one| one.id == document);
        let mut content = match stored {
            Some(stored) => stored.read()?,
            None => known.content,
        };
        change(&mut content, &found)?;
        content.changed_us = coordinator_driver::now_us();
        Ok((
            Edits::default().put(&document, &known.tenant, &content)?,
            (),
        ))
    };
    let stored = app
        .tracking
        .change_documents(KIND, Which::Of(&tenant), store);
    call.audited(action, &subject, &details, stored.err_into())
        .await
}

fn refuse_default(id: &str, what: &str) -> Result<(), Failure> {
    if id == DEFAULT {
        return Err(Failure::invalid(format!(
            "the default experiment cannot be {what}"
        )));
    }
    Ok(())
}

/// Another name.
#[derive(Deserialize)]
pub struct Rename {
    experiment_id: String,
    new_name: String,
}

/// POST experiments/update.
pub async fn rename(Ask(call, new): Ask<Rename>) -> Result<Json<Value>, Failure> {
    refuse_default(&new.experiment_id, "renamed")?;
    check_name(&new.new_name)?;
    let known = find_own(&call, &new.experiment_id).await?;
    let name = new.new_name.clone();
    change(
        &call,
        known,
        ("experiment.rename", &[("to", &new.new_name)]),
        move |content, all| {
            if content.name != name {
                refuse_taken(all, &name)?;
            }
            content.name = name;
            Ok(())
        },
    )
    .await?;
    Ok(answer(json!({})))
}

/// POST experiments/delete. Its runs go with it, and can be restored with it.
pub async fn delete(Ask(call, wanted): Ask<ById>) -> Result<Json<Value>, Failure> {
    let id = wanted.experiment_id;
    refuse_default(&id, "deleted")?;
    let known = find_own(&call, &id).await?;
    for run in call.app.tracking.first_runs_of(&id, false).await? {
        call.require_owner(&Resource {
            name: format!("a run of experiment {:?}", known.content.name),
            ..call.run_resource(&run)
        })?;
    }
    let at_us = known
        .content
        .deleted_us
        .unwrap_or_else(coordinator_driver::now_us);
    change(
        &call,
        known,
        ("experiment.delete", &[]),
        move |content, _| {
            content.deleted_us.get_or_insert(at_us);
            Ok(())
        },
    )
    .await?;
    call.app.tracking.delete_runs_of(&id, at_us, true).await?;
    Ok(answer(json!({})))
}

/// POST experiments/restore.
pub async fn restore(Ask(call, wanted): Ask<ById>) -> Result<Json<Value>, Failure> {
    let id = wanted.experiment_id;
    let known = find_own(&call, &id).await?;
    change(
        &call,
        known.clone(),
        ("experiment.restore", &[]),
        |content, _| {
            content.deleted_us = None;
            Ok(())
        },
    )
    .await?;
    if let Some(deleted_us) = known.content.deleted_us {
        call.app
            .tracking
            .delete_runs_of(&id, deleted_us, false)
            .await?;
    }
    Ok(answer(json!({})))
}

/// A tag to set.
#[derive(Deserialize)]
pub struct SetTag {
    experiment_id: String,
    #[serde(flatten)]
    tag: Pair,
}

/// POST experiments/set-experiment-tag. Any member may: a team's shared script sets the tags on every run.
pub async fn set_tag(Ask(call, new): Ask<SetTag>) -> Result<Json<Value>, Failure> {
    let known = find(&call.app, &call.identity, &new.experiment_id).await?;
    let Pair { key, value } = new.tag.clone();
    change(
        &call,
        known,
        ("experiment.tag", &[("key", &new.tag.key)]),
        |content, _| {
            content.tags.insert(key, value);
            Ok(())
        },
    )
    .await?;
    Ok(answer(json!({})))
}

/// POST experiments/delete-experiment-tag.
pub async fn delete_tag(Ask(call, old): Ask<SetTag>) -> Result<Json<Value>, Failure> {
    let known = find(&call.app, &call.identity, &old.experiment_id).await?;
    let key = old.tag.key.clone();
    change(
        &call,
        known,
        ("experiment.untag", &[("key", &old.tag.key)]),
        move |content, _| {
            let missing = || TrackingError::Missing(format!("the experiment has no tag {key:?}"));
            content.tags.remove(&key).map(drop).ok_or_else(missing)
        },
    )
    .await?;
    Ok(answer(json!({})))
}
