//! Serves `/v1/models` from the routing table, so that listing a model does not wake it.

use super::errors;
use super::scrape::fetch;
use crate::core::Caller;
use crate::core::llm::{CatalogEntry, ResolveError};
use crate::rejection::Rejection;
use crate::state::Shared;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_CONCURRENT_QUERIES: usize = 32;

/// Resolves a value of the `model` field to a deployment and perhaps its version.
pub async fn resolve(
    shared: &Arc<Shared>,
    caller: &Caller,
    id: &str,
    only: Option<&str>,
) -> Result<(String, Option<u64>), Rejection> {
    let catalog = shared.llm.catalog();
    match catalog.resolve(id, only, caller) {
        Ok((name, version)) => Ok((name.to_owned(), version)),
        Err(ResolveError::Ambiguous(names)) => Err(errors::ambiguous_model(id, &names)),
        Err(ResolveError::Unknown) => {
            Err(errors::unknown_model(id, &list(shared, caller, only).await))
        }
    }
}

/// Returns the response to `/v1/models`, or to `/v1/models/ID`.
pub async fn describe(
    shared: &Arc<Shared>,
    caller: &Caller,
    id: Option<&str>,
    only: Option<&str>,
) -> Result<Value, Rejection> {
    let object = |entry: &CatalogEntry| json!({"id": entry.id, "object": "model", "created": 0, "owned_by": entry.tenant});
    let listed = list(shared, caller, only).await;
    let Some(id) = id else {
        return Ok(json!({"object": "list", "data": Vec::from_iter(listed.iter().map(object))}));
    };
    let id = percent_encoding::percent_decode_str(id).decode_utf8_lossy();
    let (name, version) = resolve(shared, caller, &id, only).await?;
    let entry = shared.llm.catalog().entry(&name, version, caller);
    let entry = entry.filter(|_| listed.iter().any(|entry| entry.deployment == name));
    entry
        .as_ref()
        .map(object)
        .ok_or_else(|| errors::unknown_model(&id, &listed))
}

/// Returns the models that generate or embed text, in the order of their ids.
pub async fn list(shared: &Arc<Shared>, caller: &Caller, only: Option<&str>) -> Vec<CatalogEntry> {
    let entries: Vec<CatalogEntry> = shared.llm.catalog().entries(caller).collect();
    let (mut listed, mut queries) = (Vec::new(), JoinSet::new());
    for entry in entries {
        if only.is_some_and(|only| only != entry.deployment) {
            continue;
        }
        if queries.len() == MAX_CONCURRENT_QUERIES
            && let Some(Ok(Some(entry))) = queries.join_next().await
        {
            listed.push(entry);
        }
        let shared = Arc::clone(shared);
        queries.spawn(async move {
            (entry.is_engine || handles_text(&shared, &entry).await?).then_some(entry)
        });
    }
    listed.extend(queries.join_all().await.into_iter().flatten());
    listed.sort_by(|a, b| a.id.cmp(&b.id));
    listed
}

/// Queries a replica of the platform's model server once, because only loading a model shows what it can do.
async fn handles_text(shared: &Shared, entry: &CatalogEntry) -> Option<bool> {
    let (replica, pool) = shared
        .routing()
        .any_replica(&entry.deployment, entry.version)?;
    let cached = shared.llm.text_replicas().get(&replica).copied();
    if cached.is_some() {
        return cached;
    }
    let list: Value =
        serde_json::from_slice(&fetch(&pool, "/v1/models", QUERY_TIMEOUT).await?).ok()?;
    let has_task = list.pointer("/data/0/tasks/0").is_some();
    shared.llm.text_replicas().insert(replica, has_task);
    Some(has_task)
}
