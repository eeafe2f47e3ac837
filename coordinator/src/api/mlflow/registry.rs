//! Registered models as MLflow's clients know them. Models and versions are those of the platform's registry; descriptions,
//! tags and aliases are kept beside them.

use super::ask::{Ask, Page, Pair, Texts, Whole, map};
use super::entities::{Tags, answer, ms, pairs, searched, without_nothing};
use super::error::Failure;
use super::versions::{self, Version};
use crate::api::App;
use crate::api::auth::Call;
use crate::api::changes::{Details, Resource};
use axum::Json;
use coordinator_admission::policy::Role;
use coordinator_tracking::search::{Cell, Entity, Field, Grammar, Kind, compare};
use coordinator_tracking::{Document, Edits, RegisteredModel, TrackingError, Which};
use futures::TryFutureExt as _;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::{BTreeMap, HashMap};

const KIND: &str = "model";
/// Tag of models that are no models but prompts.
const IS_PROMPT: &str = "mlflow.prompt.is_prompt";
const PAGE: usize = 100;
const LARGEST_PAGE: usize = 1_000;
const LONGEST_ALIAS: usize = 255;

const GRAMMAR: Grammar = Grammar {
    attributes: &[
        ("name", "name", Kind::Text),
        ("timestamp", "changed", Kind::Number),
        ("last_updated_timestamp", "changed", Kind::Number),
        ("creation_timestamp", "created", Kind::Number),
    ],
    has_metrics: false,
    has_params: false,
    has_datasets: false,
    is_strict: true,
};

/// What is kept beside a model.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Content {
    /// The user who owns it. Absent: whoever registered its first version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    #[serde(default)]
    description: String,
    #[serde(default)]
    tags: Tags,
    /// Versions by their alias.
    #[serde(default)]
    pub aliases: BTreeMap<String, u64>,
    /// The highest version that there ever was.
    #[serde(default)]
    pub last_version: u64,
    #[serde(default)]
    created_us: u64,
    #[serde(default)]
    changed_us: u64,
}

/// A registered model.
pub struct Model {
    /// Name.
    pub name: String,
    /// The tenant that it belongs to.
    pub tenant: String,
    /// What is kept beside it.
    pub content: Content,
    /// Oldest first.
    pub versions: Vec<Version>,
}

impl Model {
    /// Its owner.
    pub async fn resource(&self, call: &Call) -> Result<Resource, Failure> {
        let user = match (&self.content.owner, self.versions.first()) {
            (Some(owner), _) => owner.clone(),
            (None, Some(first)) => first.resource(call, self).await?.user,
            (None, None) => String::new(),
        };
        Ok(Resource::new(
            format!("model {:?}", self.name),
            &user,
            &self.tenant,
        ))
    }

    /// Versions that are the last of their stage.
    pub fn latest(&self) -> Vec<&Version> {
        let mut latest: BTreeMap<&str, &Version> = BTreeMap::new();
        for version in &self.versions {
            latest.insert(version.stage(), version);
        }
        latest.into_values().collect()
    }

    fn json(&self) -> Value {
        let latest = self.latest().into_iter();
        let aliases = self.content.aliases.iter();
        let aliases = aliases
            .map(|(alias, version)| json!({ "alias": alias, "version": version.to_string() }));
        let first = self.versions.first().map(Version::created_us);
        let created_us = match self.content.created_us {
            0 => first.unwrap_or_default(),
            known => known,
        };
        without_nothing(json!({
            "name": self.name,
            "creation_timestamp": ms(created_us),
            "last_updated_timestamp": ms(self.changed_us()),
            "description": (!self.content.description.is_empty()).then_some(&self.content.description),
            "tags": pairs(&self.content.tags),
            "aliases": aliases.collect::<Vec<_>>(),
            "latest_versions": latest.map(|version| version.json(self)).collect::<Vec<_>>(),
        }))
    }

    fn changed_us(&self) -> u64 {
        let newest = self.versions.last().map(Version::created_us);
        self.content.changed_us.max(newest.unwrap_or_default())
    }
}

impl Entity for Model {
    fn cell(&self, field: &Field) -> Option<Cell<'_>> {
        match field {
            Field::Attribute("name") => Some(Cell::text(&self.name)),
            Field::Attribute("created") => Some(Cell::Number(ms(self.content.created_us) as f64)),
            Field::Attribute("changed") => Some(Cell::Number(ms(self.changed_us()) as f64)),
            Field::Tag(name) => match self.content.tags.get(name) {
                // Clients ask for it with every search.
                None if name == IS_PROMPT => Some(Cell::text("false")),
                tag => tag.map(Cell::text),
            },
            _ => None,
        }
    }
}

fn content(document: Option<Document>) -> Result<Content, TrackingError> {
    document.map_or_else(|| Ok(Content::default()), |document| document.read())
}

/// The tenant of a model that the caller may see.
async fn tenant_of(call: &Call, name: &str) -> Result<String, Failure> {
    let owner = call.app.tracking.model_owner(name).await?;
    let may_see = |owner: &String| call.identity.may_see_named(owner);
    owner
        .filter(may_see)
        .ok_or_else(|| Failure::unknown("registered model", name))
}

/// A model that the caller may change.
pub async fn find_own(call: &Call, name: &str) -> Result<Model, Failure> {
    let model = find(call, name).await?;
    call.require_owner(&model.resource(call).await?)?;
    Ok(model)
}

/// A model that the caller may delete or rename, which affects every version.
async fn find_removable(call: &Call, name: &str) -> Result<Model, Failure> {
    let model = find_own(call, name).await?;
    for version in &model.versions {
        call.require_owner(&version.resource(call, &model).await?)?;
    }
    refuse_deployed(&call.app, name, None)?;
    Ok(model)
}

/// A model that the caller may see, with its versions.
pub async fn find(call: &Call, name: &str) -> Result<Model, Failure> {
    let tracking = &call.app.tracking;
    let tenant = tenant_of(call, name).await?;
    let kept = tracking.documents(KIND, Which::One(name)).await?;
    let known = tracking.model(name).await?;
    Ok(Model {
        name: name.to_owned(),
        tenant,
        content: content(kept.into_iter().next())?,
        versions: versions::of_model(&call.app, name, known).await?,
    })
}

/// All models that the caller may see, by name.
pub async fn all(call: &Call) -> Result<Vec<Model>, Failure> {
    let tracking = &call.app.tracking;
    let mut names = tracking.model_names().await?;
    names.retain(|(_, tenant)| call.identity.may_see_named(tenant));
    let ids: Vec<&str> = names.iter().map(|(name, _)| name.as_str()).collect();
    let kept = tracking.documents(KIND, Which::Each(&ids)).await?;
    let mut kept: HashMap<String, Document> =
        kept.into_iter().map(|one| (one.id.clone(), one)).collect();
    let known = tracking.models().await?.into_iter();
    let mut known: HashMap<String, RegisteredModel> =
        known.map(|model| (model.name.clone(), model)).collect();
    let mut models = Vec::with_capacity(names.len());
    for (name, tenant) in names {
        models.push(Model {
            tenant,
            content: content(kept.remove(&name))?,
            versions: versions::of_model(&call.app, &name, known.remove(&name)).await?,
            name,
        });
    }
    Ok(models)
}

/// Changes a model that the caller owns, and audits that.
async fn edit(
    call: &Call,
    name: &str,
    (action, details): (&str, Details<'_>),
    change: impl FnOnce(&mut Content) + Send + 'static,
) -> Result<(), Failure> {
    find_own(call, name).await?;
    call.audited(action, name, details, store(call, name, change))
        .await
}

/// Stores a change that the caller has authorised.
pub async fn store(
    call: &Call,
    name: &str,
    change: impl FnOnce(&mut Content) + Send + 'static,
) -> Result<(), Failure> {
    let tenant = tenant_of(call, name).await?;
    let id = name.to_owned();
    let store = move |found: Vec<Document>, _| {
        let mut content = content(found.into_iter().next())?;
        change(&mut content);
        content.changed_us = crate::now_us();
        Ok((Edits::default().put(id, tenant, &content)?, ()))
    };
    Ok(call
        .app
        .tracking
        .change_documents(KIND, Which::One(name), store)
        .await?)
}

/// Refuses to take away what serves requests.
pub fn refuse_deployed(app: &App, model: &str, version: Option<u64>) -> Result<(), Failure> {
    let is_deployed = app.driver.read(|state| {
        let mut all = state
            .deployments()
            .values()
            .filter(|one| one.model.as_str() == model);
        all.any(|one| version.is_none_or(|version| one.releases.contains_key(&version)))
    });
    if is_deployed {
        let what = version.map_or_else(String::new, |version| format!("version {version} of "));
        return Err(Failure::invalid(format!(
            "{what}model {model:?} is deployed; first run: platform deployments stop {model}"
        )));
    }
    Ok(())
}

/// A model to create.
#[derive(Deserialize)]
pub struct New {
    name: String,
    description: Option<String>,
    #[serde(default)]
    tags: Vec<Pair>,
}

fn check_name(name: &str) -> Result<(), Failure> {
    let is_bad = |letter: char| letter == '/' || letter == ':' || letter.is_control();
    if name.trim().is_empty() || name.len() > 250 || name.contains(is_bad) {
        return Err(Failure::invalid(format!(
            "model name {name:?} is not valid; allowed are 1 to 250 characters without / and :"
        )));
    }
    Ok(())
}

async fn shown(call: &Call, name: &str) -> Result<Json<Value>, Failure> {
    Ok(answer(
        json!({ "registered_model": find(call, name).await?.json() }),
    ))
}

/// POST registered-models/create.
pub async fn create(Ask(call, new): Ask<New>) -> Result<Json<Value>, Failure> {
    call.identity.require(Role::Member)?;
    check_name(&new.name)?;
    let tenant = call.identity.tenant.as_str();
    call.app.tracking.create_model(&new.name, tenant).await?;
    let owner = Some(call.identity.user.to_string());
    store(&call, &new.name, |content| {
        *content = Content {
            owner,
            description: new.description.unwrap_or_default(),
            tags: map(new.tags),
            created_us: crate::now_us(),
            ..Content::default()
        };
    })
    .await?;
    call.audit("model.create", &new.name, &[]).await?;
    shown(&call, &new.name).await
}

/// A model by its name.
#[derive(Deserialize)]
pub struct ByName {
    name: String,
}

/// GET registered-models/get.
pub async fn show(Ask(call, wanted): Ask<ByName>) -> Result<Json<Value>, Failure> {
    shown(&call, &wanted.name).await
}

/// A search for models or versions.
#[derive(Deserialize)]
pub struct Search {
    /// What they have to fit.
    pub filter: Option<String>,
    /// Fields to sort by.
    #[serde(default)]
    pub order_by: Texts,
    /// The page.
    #[serde(flatten)]
    pub page: Page,
}

/// GET registered-models/search. By name, where no order is asked for.
pub async fn search(Ask(call, search): Ask<Search>) -> Result<Json<Value>, Failure> {
    let (filter, order) = searched(search.filter.as_deref(), &search.order_by.0, &GRAMMAR)?;
    let mut found = all(&call).await?;
    found.retain(|model| filter.holds(model));
    found.sort_by(|one, other| compare(&order, one, other));
    let (page, next) = search.page.cut(found, PAGE, LARGEST_PAGE)?;
    let page: Vec<Value> = page.iter().map(Model::json).collect();
    Ok(answer(
        json!({ "registered_models": page, "next_page_token": next }),
    ))
}

/// What changes about a model.
#[derive(Deserialize)]
pub struct Update {
    name: String,
    #[serde(default)]
    description: String,
}

/// PATCH registered-models/update.
pub async fn update(Ask(call, new): Ask<Update>) -> Result<Json<Value>, Failure> {
    edit(&call, &new.name, ("model.describe", &[]), |content| {
        content.description = new.description;
    })
    .await?;
    shown(&call, &new.name).await
}

/// Another name.
#[derive(Deserialize)]
pub struct Rename {
    name: String,
    new_name: String,
}

/// POST registered-models/rename.
pub async fn rename(Ask(call, new): Ask<Rename>) -> Result<Json<Value>, Failure> {
    check_name(&new.new_name)?;
    find_removable(&call, &new.name).await?;
    let rename = call
        .app
        .tracking
        .rename_model(&new.name, &new.new_name)
        .err_into::<Failure>();
    call.audited("model.rename", &new.name, &[("to", &new.new_name)], rename)
        .await?;
    shown(&call, &new.new_name).await
}

/// DELETE registered-models/delete.
pub async fn delete(Ask(call, old): Ask<ByName>) -> Result<Json<Value>, Failure> {
    let count = find_removable(&call, &old.name)
        .await?
        .versions
        .len()
        .to_string();
    let remove = call
        .app
        .tracking
        .remove_model(&old.name, None)
        .err_into::<Failure>();
    call.audited("model.delete", &old.name, &[("versions", &count)], remove)
        .await?;
    Ok(answer(json!({})))
}

/// A tag of a model.
#[derive(Deserialize)]
pub struct Tag {
    name: String,
    #[serde(flatten)]
    tag: Pair,
}

/// POST registered-models/set-tag.
pub async fn set_tag(Ask(call, new): Ask<Tag>) -> Result<Json<Value>, Failure> {
    let key = new.tag.key.clone();
    edit(
        &call,
        &new.name,
        ("model.tag", &[("key", &key)]),
        |content| {
            content.tags.insert(new.tag.key, new.tag.value);
        },
    )
    .await?;
    Ok(answer(json!({})))
}

/// DELETE registered-models/delete-tag.
pub async fn delete_tag(Ask(call, old): Ask<Tag>) -> Result<Json<Value>, Failure> {
    let key = old.tag.key.clone();
    edit(
        &call,
        &old.name,
        ("model.untag", &[("key", &key)]),
        move |content| {
            content.tags.remove(&old.tag.key);
        },
    )
    .await?;
    Ok(answer(json!({})))
}

/// An alias of a version.
#[derive(Deserialize)]
pub struct Alias {
    name: String,
    alias: String,
    version: Option<Whole>,
}

/// POST registered-models/alias. It moves, if another version has it.
pub async fn set_alias(Ask(call, new): Ask<Alias>) -> Result<Json<Value>, Failure> {
    let alias = new.alias.clone();
    let is_plain = |letter: char| letter.is_alphanumeric() || "_-".contains(letter);
    let is_number = |text: &str| {
        text.strip_prefix('v')
            .is_some_and(|rest| rest.parse::<u64>().is_ok())
    };
    if alias.is_empty() || alias.len() > LONGEST_ALIAS || !alias.chars().all(is_plain) {
        return Err(Failure::invalid(format!(
            "alias {alias:?} is not valid; allowed are 1 to {LONGEST_ALIAS} letters, digits, _ and -"
        )));
    }
    if alias == "latest" || is_number(&alias) {
        return Err(Failure::invalid(format!(
            "alias {alias:?} has a meaning of its own; allowed is any but latest and v1, v2, …"
        )));
    }
    let number = new
        .version
        .map_or(0, |Whole(version)| version.max(0) as u64);
    let (model, _) = versions::find(&call, &new.name, number).await?;
    let from = model.content.aliases.get(&alias).map(u64::to_string);
    let (from, to) = (from.unwrap_or_default(), number.to_string());
    let details = [("alias", new.alias.as_str()), ("from", &from), ("to", &to)];
    edit(
        &call,
        &new.name,
        ("model.alias", &details),
        move |content| {
            content.aliases.insert(alias, number);
        },
    )
    .await?;
    Ok(answer(json!({})))
}

/// DELETE registered-models/alias.
pub async fn delete_alias(Ask(call, old): Ask<Alias>) -> Result<Json<Value>, Failure> {
    let alias = old.alias.clone();
    edit(
        &call,
        &old.name,
        ("model.unalias", &[("alias", &alias)]),
        move |content| {
            content.aliases.remove(&old.alias);
        },
    )
    .await?;
    Ok(answer(json!({})))
}
