//! The model registry. Metadata documents (`model`, `model-version`) are renamed and deleted with their model.

use crate::database::{Transaction, column};
use crate::documents::{self, now_us};
use crate::error::TrackingError;
use crate::store::Tracking;
use crate::store::requests::MODELS_LOCK;
use crate::views::{Author, Registration};
use platform_spec::tracking::Artifact;

/// The document with the highest version number that was deleted under a name. It outlives the model.
pub(crate) const HIGHEST_DELETED: &str = "highest-deleted-version";

pub(crate) async fn highest_deleted(
    transaction: &mut Transaction<'_>,
    name: &str,
) -> Result<u64, sqlx::Error> {
    documents::load(transaction, HIGHEST_DELETED, name).await
}

/// A model version to register through the API.
#[derive(Debug, Clone, PartialEq)]
pub struct NewVersion {
    pub model: String,
    pub author: Author,
    /// Run that trained the model, or empty if unknown.
    pub run: String,
    pub framework: String,
    /// Manifest: a JSON object.
    pub manifest: serde_json::Value,
    /// Files, the manifest included.
    pub files: Vec<Artifact>,
    /// The new version's number must be greater than this.
    pub above: u64,
    /// Idempotency key.
    pub key: String,
}

pub(crate) struct VersionInsert<'a> {
    pub run_id: i64,
    pub tenant: &'a str,
    pub name: &'a str,
    pub framework: &'a str,
    pub manifest: &'a str,
    pub files: &'a [Artifact],
    /// Version number that the replicated state assigned and the audit log records. Used unless it is already taken.
    pub number: Option<u64>,
    /// If `number` is missing or taken, the version gets a number above this value and above all stored versions.
    pub above: u64,
}

/// Stores a model version under its assigned number or the next free number. The caller must hold `MODELS_LOCK`.
pub(crate) async fn store_version(
    transaction: &mut Transaction<'_>,
    new: VersionInsert<'_>,
) -> Result<Result<u64, String>, sqlx::Error> {
    let (owner,): (String,) = transaction
        .query(
            "INSERT INTO model (name, tenant) VALUES ($1, $2) \
             ON CONFLICT (name) DO UPDATE SET \
             tenant = CASE WHEN model.tenant = '' THEN excluded.tenant ELSE model.tenant END \
             RETURNING tenant",
        )
        .bind(new.name)
        .bind(new.tenant)
        .fetch_one()
        .await?;
    if owner != new.tenant {
        return Ok(Err(format!(
            "model {:?} belongs to tenant {owner}, and only its members can add versions; register under \
             another name, such as {}-{}, or ask a member of that tenant",
            new.name, new.name, new.tenant
        )));
    }
    let files =
        serde_json::to_string(new.files).map_err(|error| sqlx::Error::Encode(error.into()))?;
    let (last, taken): (i64, i64) = transaction
        .query(
            "SELECT COALESCE(MAX(version), 0), COUNT(CASE WHEN version = $2 THEN 1 END) \
             FROM model_version WHERE name = $1",
        )
        .bind(new.name)
        .bind(column(new.number.unwrap_or(0)))
        .fetch_one()
        .await?;
    let above = new.above.max(highest_deleted(transaction, new.name).await?);
    let assigned = new.number.filter(|_| taken == 0);
    let version = assigned.unwrap_or_else(|| above.max(last as u64) + 1);
    transaction
        .query(
            "INSERT INTO model_version (name, version, run_id, framework, manifest, files, created_us) \
             VALUES ($1, $2, $3, $4, $5, $6, $7)",
        )
        .bind(new.name)
        .bind(column(version))
        .bind(new.run_id)
        .bind(new.framework)
        .bind(new.manifest)
        .bind(&files)
        .bind(column(now_us()))
        .execute()
        .await?;
    Ok(Ok(version))
}

impl Tracking {
    /// Registers a version and returns its number. Fails if another tenant owns the model or the run does not exist.
    pub async fn register(&self, new: NewVersion) -> Result<u64, TrackingError> {
        let number = self.assign_number(&new).await?;
        self.change(MODELS_LOCK, move |transaction| {
            Box::pin(async move {
                // Every version must reference a run. If the run is unknown, use a placeholder run with an empty id.
                let (run_id,): (i64,) = if new.run.is_empty() {
                    let statement = transaction.query(
                        "INSERT INTO tracked_run (run, user_name, tenant) VALUES ('', '', '') \
                         ON CONFLICT (run) DO UPDATE SET user_name = '' RETURNING id",
                    );
                    statement.fetch_one().await?
                } else {
                    let query = transaction.query("SELECT id FROM tracked_run WHERE run = $1");
                    let Some(row) = query.bind(&new.run).fetch_optional().await? else {
                        let message = format!("run {:?} does not exist", new.run);
                        return Ok(Err(TrackingError::NotFound(message)));
                    };
                    row
                };
                let version = VersionInsert {
                    run_id,
                    tenant: &new.author.tenant,
                    name: &new.model,
                    framework: &new.framework,
                    manifest: &new.manifest.to_string(),
                    files: &new.files,
                    number,
                    above: new.above,
                };
                let stored = store_version(transaction, version).await?;
                Ok(stored.map_err(TrackingError::Invalid))
            })
        })
        .await
    }

    /// Requests a version number from the replicated state. Returns `None` if the database should assign one.
    async fn assign_number(&self, new: &NewVersion) -> Result<Option<u64>, TrackingError> {
        let Some(numbering) = &self.version_allocator else {
            return Ok(None);
        };
        let (owner, last_known) = self.last_version(&new.model).await?;
        let is_foreign = !owner.is_empty() && owner != new.author.tenant;
        if is_foreign || !platform_spec::is_name(&new.model) {
            return Ok(None);
        }
        numbering(Registration {
            model: new.model.clone(),
            author: new.author.clone(),
            run: new.run.clone(),
            last_known: last_known.max(new.above),
            key: new.key.clone(),
        })
        .await
    }

    /// Returns the name and tenant of every model, including models without versions.
    pub async fn model_names(&self) -> Result<Vec<(String, String)>, TrackingError> {
        let mut snapshot = self.read().await?;
        let query = snapshot.query("SELECT name, tenant FROM model ORDER BY name");
        Ok(query.fetch_all().await?)
    }

    /// Returns the tenant that owns a model (empty if unknown), or `None` if the model does not exist.
    pub async fn model_owner(&self, name: &str) -> Result<Option<String>, TrackingError> {
        let mut snapshot = self.read().await?;
        let query = snapshot.query("SELECT tenant FROM model WHERE name = $1");
        let owner: Option<(String,)> = query.bind(name).fetch_optional().await?;
        Ok(owner.map(|(tenant,)| tenant))
    }

    /// Creates a model without versions. Fails with [`TrackingError::Exists`] if the name is taken.
    pub async fn create_model(&self, name: &str, tenant: &str) -> Result<(), TrackingError> {
        let (name, tenant) = (name.to_owned(), tenant.to_owned());
        self.change(MODELS_LOCK, move |transaction| {
            Box::pin(async move {
                if exists(transaction, &name).await? {
                    return Ok(Err(already_exists(&name)));
                }
                let statement =
                    transaction.query("INSERT INTO model (name, tenant) VALUES ($1, $2)");
                statement.bind(&name).bind(&tenant).execute().await?;
                Ok(Ok(()))
            })
        })
        .await
    }

    /// Renames a model. Fails with [`TrackingError::Exists`] if the new name is taken.
    pub async fn rename_model(&self, name: &str, new: &str) -> Result<(), TrackingError> {
        let (name, new) = (name.to_owned(), new.to_owned());
        self.change(MODELS_LOCK, move |transaction| {
            Box::pin(async move {
                if exists(transaction, &new).await? {
                    return Ok(Err(already_exists(&new)));
                }
let highest = highest_deleted(transaction, &name).await?;
if highest > highest_deleted(transaction, &new).await? {
documents::save(transaction, HIGHEST_DELETED, &new, &highest).await?;
}
                for sql in [
                    "UPDATE model SET name = $2 WHERE name = $1",
                    "UPDATE model_version SET name = $2 WHERE name = $1",
                    "UPDATE document SET id = $2 WHERE kind = 'model' AND id = $1",
                    "UPDATE document SET id = $2 || SUBSTR(id, LENGTH($1) + 1), scope = $2 \
                     WHERE kind = 'model-version' AND scope = $1",
"UPDATE document SET scope = 'model/' || $2 WHERE kind = 'trash' AND scope = 'model/' || $1",
                ] {
                    let statement = transaction.query(sql);
                    statement.bind(&name).bind(&new).execute().await?;
                }
                Ok(Ok(()))
            })
        })
        .await
    }
}

async fn exists(transaction: &mut Transaction<'_>, name: &str) -> Result<bool, sqlx::Error> {
    let query = transaction.query("SELECT name FROM model WHERE name = $1");
    let found: Option<(String,)> = query.bind(name).fetch_optional().await?;
    Ok(found.is_some())
}

fn already_exists(name: &str) -> TrackingError {
    TrackingError::Exists(format!("a model named {name:?} already exists"))
}
