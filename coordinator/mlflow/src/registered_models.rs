//! MLflow registered model endpoints, backed by the platform's model registry.

use crate::entities::{parse_search, respond};
use crate::error::MlflowError;
use crate::registry::{
    KIND, Model, ModelMetadata, content, find, find_version, list_models, tenant_of,
};
use crate::request::{Args, Int64, Page, Pair, StringList, into_map};
use axum::Json;
use axum::http::StatusCode;
use coordinator_api::deletion::models;
use coordinator_api::server::{ApiError, Call};
use coordinator_api::tracking::changes::Details;
use coordinator_tracking::search::{FieldType, Grammar, compare};
use coordinator_tracking::{Document, Edits, Selector};
use futures::TryFutureExt as _;
use platform_proto::http::{TrashAction, TrashModel};
use platform_spec::Role;
use serde::Deserialize;
use serde_json::{Value, json};

const PAGE_SIZE: usize = 100;
const MAX_PAGE_SIZE: usize = 1_000;
const MAX_ALIAS_BYTES: usize = 255;

const GRAMMAR: Grammar = Grammar {
    attributes: &[
        ("name", "name", FieldType::Text),
        ("timestamp", "changed", FieldType::Number),
        ("last_updated_timestamp", "changed", FieldType::Number),
        ("creation_timestamp", "created", FieldType::Number),
    ],
    has_metrics: false,
    has_params: false,
    has_datasets: false,
    is_strict: true,
};

/// Looks up a model, checking that the caller may modify it.
pub async fn find_owned(call: &Call, name: &str) -> Result<Model, MlflowError> {
    let model = find(call, name).await?;
    call.require_owner(&model.resource(call).await?)?;
    Ok(model)
}

/// Looks up a model to rename. The caller must own every version, and none may be deployed.
async fn find_renamable(call: &Call, name: &str) -> Result<Model, MlflowError> {
    let model = find_owned(call, name).await?;
    for version in &model.versions {
        call.require_owner(&version.resource(call, &model).await?)?;
    }
    let versions: Vec<u64> = model
        .versions
        .iter()
        .map(|one| one.record.version)
        .collect();
    models::check_stopped(&call.app, name, &versions, false).map_err(as_invalid)?;
    Ok(model)
}

/// Updates a model that the caller owns and writes an audit entry.
async fn edit(
    call: &Call,
    name: &str,
    (action, details): (&str, Details<'_>),
    change: impl FnOnce(&mut ModelMetadata) + Send + 'static,
) -> Result<(), MlflowError> {
    find_owned(call, name).await?;
    call.audited(action, name, details, store(call, name, change))
        .await
}

/// Updates a model's metadata. The caller must check authorisation first.
pub async fn store(
    call: &Call,
    name: &str,
    change: impl FnOnce(&mut ModelMetadata) + Send + 'static,
) -> Result<(), MlflowError> {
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
        .update_documents(KIND, Selector::Id(name), store)
        .await?)
}

/// Turns the conflict with a deployment into `INVALID_PARAMETER_VALUE`, which released versions return for it.
fn as_invalid(mut error: ApiError) -> MlflowError {
    if error.status == StatusCode::CONFLICT {
        error.status = StatusCode::BAD_REQUEST;
    }
    error.into()
}

/// Moves a model, or one version of it, to the trash.
pub async fn move_to_trash(
    call: &Call,
    model: String,
    version: Option<u64>,
) -> Result<Json<Value>, MlflowError> {
    let request = TrashModel {
        action: TrashAction::Delete,
        model,
        version,
        dry_run: false,
    };
    models::apply(call, request).await.map_err(as_invalid)?;
    Ok(respond(json!({})))
}

#[derive(Deserialize)]
pub struct NewModel {
    name: String,
    description: Option<String>,
    #[serde(default)]
    tags: Vec<Pair>,
}

fn check_name(name: &str) -> Result<(), MlflowError> {
    let is_bad = |letter: char| letter == '/' || letter == ':' || letter.is_control();
    if name.trim().is_empty() || name.len() > 250 || name.contains(is_bad) {
        return Err(MlflowError::invalid(format!(
            "invalid model name {name:?}: expected 1 to 250 characters without / or :"
        )));
    }
    Ok(())
}

async fn model_response(call: &Call, name: &str) -> Result<Json<Value>, MlflowError> {
    Ok(respond(
        json!({ "registered_model": find(call, name).await?.json() }),
    ))
}

/// POST registered-models/create. Registers a model that has no versions yet.
pub async fn create(Args(call, args): Args<NewModel>) -> Result<Json<Value>, MlflowError> {
    call.identity.require(Role::Member)?;
    check_name(&args.name)?;
    let tenant = call.identity.tenant.as_str();
    call.app.tracking.create_model(&args.name, tenant).await?;
    let owner = Some(call.identity.user.to_string());
    store(&call, &args.name, |content| {
        *content = ModelMetadata {
            owner,
            description: args.description.unwrap_or_default(),
            tags: into_map(args.tags),
            created_us: coordinator_driver::now_us(),
            ..ModelMetadata::default()
        };
    })
    .await?;
    call.audit("model.create", &args.name, &[]).await?;
    model_response(&call, &args.name).await
}

/// Identifies a registered model by name.
#[derive(Deserialize)]
pub struct ByName {
    name: String,
}

/// GET registered-models/get. Returns the registered model with the given name.
pub async fn show(Args(call, args): Args<ByName>) -> Result<Json<Value>, MlflowError> {
    model_response(&call, &args.name).await
}

/// A search for models or versions.
#[derive(Deserialize)]
pub struct Search {
    pub filter: Option<String>,
    #[serde(default)]
    pub order_by: StringList,
    #[serde(flatten)]
    pub page: Page,
}

/// GET registered-models/search. Returns the models that match a filter, sorted by name by default.
pub async fn search(Args(call, search): Args<Search>) -> Result<Json<Value>, MlflowError> {
    let (filter, order) = parse_search(search.filter.as_deref(), &search.order_by.0, &GRAMMAR)?;
    let mut found = list_models(&call).await?;
    found.retain(|model| filter.matches(model));
    found.sort_by(|one, other| compare(&order, one, other));
    let (page, next) = search.page.paginate(found, PAGE_SIZE, MAX_PAGE_SIZE)?;
    let page: Vec<Value> = page.iter().map(Model::json).collect();
    Ok(respond(
        json!({ "registered_models": page, "next_page_token": next }),
    ))
}

/// Arguments of `registered-models/update`.
#[derive(Deserialize)]
pub struct Update {
    name: String,
    #[serde(default)]
    description: String,
}

/// PATCH registered-models/update. Sets a model's description.
pub async fn update(Args(call, args): Args<Update>) -> Result<Json<Value>, MlflowError> {
    edit(&call, &args.name, ("model.describe", &[]), |content| {
        content.description = args.description;
    })
    .await?;
    model_response(&call, &args.name).await
}

/// Arguments of `registered-models/rename`.
#[derive(Deserialize)]
pub struct Rename {
    name: String,
    new_name: String,
}

/// POST registered-models/rename. Renames a model. Fails if any version is deployed.
pub async fn rename(Args(call, args): Args<Rename>) -> Result<Json<Value>, MlflowError> {
    check_name(&args.new_name)?;
    find_renamable(&call, &args.name).await?;
    let rename = call
        .app
        .tracking
        .rename_model(&args.name, &args.new_name)
        .err_into::<MlflowError>();
    call.audited(
        "model.rename",
        &args.name,
        &[("to", &args.new_name)],
        rename,
    )
    .await?;
    model_response(&call, &args.new_name).await
}

/// DELETE registered-models/delete. Deletes a model and all its versions. Fails if any version is deployed.
pub async fn delete(Args(call, args): Args<ByName>) -> Result<Json<Value>, MlflowError> {
    tenant_of(&call, &args.name).await?;
    move_to_trash(&call, args.name, None).await
}

/// A model tag to set or delete.
#[derive(Deserialize)]
pub struct Tag {
    name: String,
    #[serde(flatten)]
    tag: Pair,
}

/// POST registered-models/set-tag. Sets a tag on a registered model.
pub async fn set_tag(Args(call, args): Args<Tag>) -> Result<Json<Value>, MlflowError> {
    let key = args.tag.key.clone();
    edit(
        &call,
        &args.name,
        ("model.tag", &[("key", &key)]),
        |content| {
            content.tags.insert(args.tag.key, args.tag.value);
        },
    )
    .await?;
    Ok(respond(json!({})))
}

/// DELETE registered-models/delete-tag. Removes a tag from a registered model.
pub async fn delete_tag(Args(call, args): Args<Tag>) -> Result<Json<Value>, MlflowError> {
    let key = args.tag.key.clone();
    edit(
        &call,
        &args.name,
        ("model.untag", &[("key", &key)]),
        move |content| {
            content.tags.remove(&args.tag.key);
        },
    )
    .await?;
    Ok(respond(json!({})))
}

/// A version alias to set or delete.
#[derive(Deserialize)]
pub struct Alias {
    name: String,
    alias: String,
    version: Option<Int64>,
}

/// POST registered-models/alias. Points an alias at a version, reassigning the alias if another version has it.
pub async fn set_alias(Args(call, args): Args<Alias>) -> Result<Json<Value>, MlflowError> {
    let alias = args.alias.clone();
    let is_plain = |letter: char| letter.is_alphanumeric() || "_-".contains(letter);
    let is_number = |text: &str| {
        text.strip_prefix('v')
            .is_some_and(|rest| rest.parse::<u64>().is_ok())
    };
    if alias.is_empty() || alias.len() > MAX_ALIAS_BYTES || !alias.chars().all(is_plain) {
        return Err(MlflowError::invalid(format!(
            "invalid alias {alias:?}: expected 1 to {MAX_ALIAS_BYTES} letters, digits, _ or -"
        )));
    }
    if alias == "latest" || is_number(&alias) {
        return Err(MlflowError::invalid(format!(
            "alias {alias:?} is reserved; use a name other than latest, v1, v2, …"
        )));
    }
    let number = args
        .version
        .map_or(0, |Int64(version)| version.max(0) as u64);
    let (model, _) = find_version(&call, &args.name, number).await?;
    let from = model.content.aliases.get(&alias).map(u64::to_string);
    let (from, to) = (from.unwrap_or_default(), number.to_string());
    let details = [("alias", args.alias.as_str()), ("from", &from), ("to", &to)];
    edit(
        &call,
        &args.name,
        ("model.alias", &details),
        move |content| {
            content.aliases.insert(alias, number);
        },
    )
    .await?;
    Ok(respond(json!({})))
}

/// DELETE registered-models/alias. Removes an alias. The version that it pointed to remains.
pub async fn delete_alias(Args(call, args): Args<Alias>) -> Result<Json<Value>, MlflowError> {
    let alias = args.alias.clone();
    edit(
        &call,
        &args.name,
        ("model.unalias", &[("alias", &alias)]),
        move |content| {
            content.aliases.remove(&args.alias);
        },
    )
    .await?;
    Ok(respond(json!({})))
}
