//! Selects the models and versions to delete, restore or purge.

use super::execute::Selection;
use super::steps::{require_upgraded, restore_error};
use crate::server::{ApiError, App, Call};
use axum::Json;
use coordinator_tracking::{
    Selector, TrackingError, TrashContent, TrashEntry, TrashKind, TrashOwners,
};
use platform_proto::http::{TrashAction, TrashChanged, TrashModel};
use platform_spec::Role;
use serde_json::Value;
use std::collections::HashMap;
use std::time::Duration;

/// How long a purge waits for the replicas of a stopped version to end.
const STOP_TIMEOUT: Duration = Duration::from_secs(40);

/// POST /v1/trash/models. Deletes, restores or purges a model or one of its versions.
pub async fn change(
    call: Call,
    Json(request): Json<TrashModel>,
) -> Result<Json<TrashChanged>, ApiError> {
    require_upgraded(&call.app)?;
    apply(&call, request).await.map(Json)
}

/// Like [`change`], but also during an upgrade, as MLflow's clients expect.
pub async fn apply(call: &Call, request: TrashModel) -> Result<TrashChanged, ApiError> {
    let TrashModel {
        action,
        model,
        version,
        dry_run,
    } = request;
    call.identity.require(Role::Member)?;
    let mut entries = Vec::new();
    if action != TrashAction::Delete {
        entries = call.app.tracking.trash_of(TrashKind::Model, &model).await?;
    }
    if action != TrashAction::Restore {
        entries.extend(Box::pin(registered(call, &model)).await?);
    }
    entries.retain(|entry| call.identity.may_see_named(&entry.owners.tenant));
    match action {
        TrashAction::Restore => select_for_restore(&mut entries, version),
        _ => entries.retain(|entry| version.is_none() || entry.version() == version),
    }
    if entries.is_empty() {
        let (state, flag) = match action {
            TrashAction::Restore => ("is not among the deleted models", " --deleted"),
            _ => ("does not exist", ""),
        };
        return Err(ApiError::not_found(format!(
            "{} {state} in your tenant",
            describe(&model, version)
        ))
        .hint(format!("see the models with: platform models list{flag}")));
    }
    for entry in &entries {
        // The owner of a version may restore it even if that brings back its model.
        if version.is_none() || entry.version().is_some() {
            call.require_owners(&describe(&model, entry.version()), &entry.owners)?;
        }
    }
    let versions: Vec<u64> = entries.iter().filter_map(TrashEntry::version).collect();
    if action != TrashAction::Restore {
        check_stopped(&call.app, &model, &versions, false)?;
    } else if let Some(current) = Box::pin(registered(call, &model)).await?.pop()
        && owner_of_model(&current) != entries.last().and_then(owner_of_model)
    {
        let message = format!("the name {model:?} now belongs to another user's model");
        return Err(restore_error(TrackingError::Exists(message)));
    }
    if action == TrashAction::Purge && !dry_run {
        wait_for_replicas(&call.app, &model, &versions).await?;
    }
    let selection = Selection {
        action,
        groups: vec![entries],
        remains: Vec::new(),
    };
    selection.execute(call, dry_run).await
}

fn owner_of_model(entry: &TrashEntry) -> Option<&String> {
    match &entry.content {
        TrashContent::Version { model_owner, .. } => Some(model_owner),
        _ => entry.owners.users.first(),
    }
}

fn describe(model: &str, version: Option<u64>) -> String {
    match version {
        Some(version) => format!("version {version} of model {model:?}"),
        None => format!("model {model:?}"),
    }
}

/// Keeps the given version or else the latest deletion, after the entry of the model itself if that is deleted.
fn select_for_restore(entries: &mut Vec<TrashEntry>, version: Option<u64>) {
    let is_wanted = |entry: &TrashEntry| version.is_none() || entry.version() == version;
    let Some(at_us) = entries
        .iter()
        .rfind(|entry| is_wanted(entry))
        .map(|entry| entry.deleted_us)
    else {
        return entries.clear();
    };
    entries.retain(|entry| match entry.version() {
        Some(_) => entry.deleted_us == at_us && is_wanted(entry),
        None => entry.deleted_us >= at_us,
    });
    entries.sort_by_key(TrashEntry::version);
}

/// Fails if one of the versions is deployed or, with `erase`, still has a replica.
pub fn check_stopped(
    app: &App,
    model: &str,
    versions: &[u64],
    erase: bool,
) -> Result<(), ApiError> {
    app.driver.read(|state| {
        for version in versions {
            state.check_stopped(model, *version, erase)?;
        }
        Ok(())
    })
}

async fn wait_for_replicas(app: &App, model: &str, versions: &[u64]) -> Result<(), ApiError> {
    let mut applied = app.driver.watch();
    let stopped = async {
        while check_stopped(app, model, versions, true).is_err() && applied.changed().await.is_ok()
        {
        }
    };
    let _ = tokio::time::timeout(STOP_TIMEOUT, stopped).await;
    check_stopped(app, model, versions, true)
}

/// Returns an entry for each version of a model, and then one for the model. Returns none if it does not exist.
async fn registered(call: &Call, name: &str) -> Result<Vec<TrashEntry>, ApiError> {
    let tracking = &call.app.tracking;
    let Some(tenant) = tracking.model_owner(name).await? else {
        return Ok(Vec::new());
    };
    let model = tracking.documents("model", Selector::Id(name)).await?.pop();
    let model = model.map_or(Value::Null, |document| document.body);
    let documents = tracking
        .documents("model-version", Selector::Scope(name))
        .await?;
    let mut documents: HashMap<String, Value> = documents
        .into_iter()
        .map(|one| (one.id, one.body))
        .collect();
    let now_us = coordinator_driver::now_us();
    let entry = |users, content| {
        let owners = TrashOwners {
            tenant: tenant.clone(),
            users,
            users_tenant: tenant.clone(),
            is_private: false,
        };
        call.new_entry(name, &owners, now_us, content)
    };
    let mut model_owner = model["owner"].as_str().map(str::to_owned);
    let mut entries = Vec::new();
    for record in tracking
        .model(name)
        .await?
        .map_or_else(Vec::new, |model| model.versions)
    {
        let metadata = documents
            .remove(&format!("{name}/{}", record.version))
            .unwrap_or_default();
        let user = call
            .version_owner(metadata["owner"].as_str(), &record.run, &tenant)
            .await?;
        let model_owner = model_owner.get_or_insert_with(|| user.clone()).clone();
        let aliases = model["aliases"].as_object().into_iter().flatten();
        let aliases = aliases.filter(|(_, version)| **version == record.version);
        let aliases: Vec<String> = aliases.map(|(alias, _)| alias.clone()).collect();
        let mut users = vec![user];
        if !aliases.is_empty()
            || matches!(metadata["stage"].as_str(), Some("Staging" | "Production"))
        {
            users.push(model_owner.clone());
        }
        entries.push(entry(
            users,
            TrashContent::Version {
                record: Box::new(record),
                metadata,
                aliases,
                model_owner,
            },
        ));
    }
    entries.push(entry(
        vec![model_owner.unwrap_or_default()],
        TrashContent::Model { metadata: model },
    ));
    Ok(entries)
}
