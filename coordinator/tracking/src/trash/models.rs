//! Moves models and their versions out of the registry and back, with their MLflow metadata.

use super::entry::{TrashContent, TrashEntry};
use crate::database::{Transaction, column};
use crate::documents::{self, Edits};
use crate::error::TrackingError;
use crate::registry::{HIGHEST_DELETED, highest_deleted};
use crate::store::Tracking;
use serde_json::Value;

const MODEL: &str = "model";
const VERSION: &str = "model-version";

impl Tracking {
    /// Returns `NAME/VERSION`, tenant and MLflow source of the registered versions whose metadata contains `id`.
    pub async fn versions_mentioning(
        &self,
        id: &str,
    ) -> Result<Vec<(String, String, String)>, TrackingError> {
        let sql = "SELECT d.id, m.tenant, d.body FROM document d JOIN model m ON m.name = d.scope \
                   WHERE d.kind = $1 AND d.body LIKE '%' || $2 || '%' ORDER BY d.id";
        let mut snapshot = self.read().await?;
        let rows: Vec<(String, String, String)> = snapshot
            .query(sql)
            .bind(VERSION)
            .bind(id)
            .fetch_all()
            .await?;
        let mut versions = Vec::with_capacity(rows.len());
        for (version, tenant, body) in rows {
            let body: Value =
                serde_json::from_str(&body).map_err(|error| sqlx::Error::Decode(error.into()))?;
            let source = body["source"].as_str().unwrap_or_default();
            versions.push((version, tenant, source.to_owned()));
        }
        Ok(versions)
    }
}

async fn put(
    transaction: &mut Transaction<'_>,
    kind: &str,
    (id, scope): (&str, &str),
    body: &Value,
) -> Result<(), sqlx::Error> {
    if body.is_null() {
        return Ok(());
    }
    let edits = Edits::default().put(id, scope, body);
    let edits = edits.map_err(|error| sqlx::Error::Encode(error.into()))?;
    documents::write(transaction, kind, edits).await
}

/// Removes a version, or a model without versions. Returns false if it is gone, or if the model has a new version.
pub(super) async fn remove(
    transaction: &mut Transaction<'_>,
    entry: &mut TrashEntry,
) -> Result<bool, sqlx::Error> {
    let name = entry.name.as_str();
    let mut model: Value = documents::load(transaction, MODEL, name).await?;
    let TrashContent::Version {
        record,
        model_owner,
        ..
    } = &entry.content
    else {
        let sql = "DELETE FROM model WHERE name = $1 AND NOT EXISTS (SELECT 1 FROM model_version WHERE name = $1) \
                   RETURNING name";
        let removed: Vec<(String,)> = transaction.query(sql).bind(name).fetch_all().await?;
        if !removed.is_empty() {
            documents::write(transaction, MODEL, Edits::default().remove(name)).await?;
            entry.content = TrashContent::Model { metadata: model };
        }
        return Ok(!removed.is_empty());
    };
    let number = record.version;
    let sql = "DELETE FROM model_version WHERE name = $1 AND version = $2 RETURNING name";
    let removed: Vec<(String,)> = transaction
        .query(sql)
        .bind(name)
        .bind(column(number))
        .fetch_all()
        .await?;
    if removed.is_empty() {
        return Ok(false);
    }
    let edits = Edits::default().remove(format!("{name}/{number}"));
    documents::write(transaction, VERSION, edits).await?;
    let highest = highest_deleted(transaction, name).await?.max(number);
    documents::save(transaction, HIGHEST_DELETED, name, &highest).await?;
    model["owner"] = model_owner.as_str().into();
    if let Some(aliases) = model.get_mut("aliases").and_then(Value::as_object_mut) {
        aliases.retain(|_, version| *version != number);
    }
    put(transaction, MODEL, (name, &entry.owners.tenant), &model).await?;
    Ok(true)
}

/// Returns why a model or version cannot be restored, if it cannot.
pub(super) async fn conflict(
    transaction: &mut Transaction<'_>,
    entry: &TrashEntry,
) -> Result<Option<String>, sqlx::Error> {
    let sql = "SELECT name FROM model WHERE name = $1 AND tenant <> $2 \
               UNION ALL SELECT name FROM model_version WHERE name = $1 AND version = $3";
    let query = transaction
        .query(sql)
        .bind(&entry.name)
        .bind(&entry.owners.tenant);
    let taken: Option<(String,)> = query
        .bind(entry.version().map(column))
        .fetch_optional()
        .await?;
    Ok(taken.map(|(name,)| format!("the name {name:?} now belongs to another model")))
}

/// Restores a model or a version. Metadata and aliases that were set since the deletion take precedence.
pub(super) async fn restore(
    transaction: &mut Transaction<'_>,
    entry: &TrashEntry,
) -> Result<(), sqlx::Error> {
    let (name, tenant) = (entry.name.as_str(), entry.owners.tenant.as_str());
    let sql = "INSERT INTO model (name, tenant) VALUES ($1, $2) ON CONFLICT (name) DO NOTHING";
    transaction
        .query(sql)
        .bind(name)
        .bind(tenant)
        .execute()
        .await?;
    let mut model: Value = documents::load(transaction, MODEL, name).await?;
    match &entry.content {
        TrashContent::Model { metadata } if model.is_null() => model = metadata.clone(),
        TrashContent::Version {
            record,
            metadata,
            aliases,
            ..
        } => {
            let files = serde_json::to_string(&record.files)
                .map_err(|error| sqlx::Error::Encode(error.into()))?;
            transaction
                .query(
                    "INSERT INTO model_version (name, version, run_id, framework, manifest, files, created_us) \
                     VALUES ($1, $2, (SELECT id FROM tracked_run WHERE run = $3), $4, $5, $6, $7)",
                )
                .bind(name)
                .bind(column(record.version))
                .bind(&record.run)
                .bind(&record.framework)
                .bind(&record.manifest.to_string())
                .bind(&files)
                .bind(column(record.created_us))
                .execute()
                .await?;
            let id = format!("{name}/{}", record.version);
            put(transaction, VERSION, (&id, name), metadata).await?;
            for alias in aliases {
                if model["aliases"][alias].is_null() {
                    model["aliases"][alias] = record.version.into();
                }
            }
        }
        _ => {}
    }
    put(transaction, MODEL, (name, tenant), &model).await
}
