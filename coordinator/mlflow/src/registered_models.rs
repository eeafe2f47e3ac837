//! Registered models as MLflow's clients know them. Models and versions are those of the platform's registry; descriptions,
//! tags and aliases are kept beside them.

use crate::entities::{answer, searched};
use crate::error::Failure;
use crate::registry::{Content, KIND, Model, all, content, find, find_version, tenant_of};
use crate::request::{Ask, Page, Pair, Texts, Whole, map};
use axum::Json;
use coordinator_api::server::{App, Call};
use coordinator_api::tracking::changes::Details;
use coordinator_tracking::search::{Grammar, Kind, compare};
use coordinator_tracking::{Document, Edits, Which};
use futures::TryFutureExt as _;
use platform_spec::Role;
use serde::Deserialize;
use serde_json::{Value, json};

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
        content.changed_us = coordinator_driver::now_us();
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
            created_us: coordinator_driver::now_us(),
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
    let (model, _) = find_version(&call, &new.name, number).await?;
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
