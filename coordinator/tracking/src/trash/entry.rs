//! Trash entries, stored as documents whose scope is `KIND/NAME`.

use crate::database::{Transaction, column};
use platform_spec::tracking::{Artifact, ModelVersion};
use serde::{Deserialize, Serialize};
use serde_json::Value;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TrashKind {
    Run,
    Artifact,
    Model,
}

impl TrashKind {
    pub const ALL: [Self; 3] = [Self::Run, Self::Artifact, Self::Model];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Run => "run",
            Self::Artifact => "artifact",
            Self::Model => "model",
        }
    }

    pub(super) fn scope(self, name: &str) -> String {
        format!("{}/{name}", self.as_str())
    }
}

/// Who may restore or purge an entry, besides the administrators of its tenant.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct TrashOwners {
    pub tenant: String,
    /// A member must be each of these users. A model version with an alias belongs to the model's owner too.
    pub users: Vec<String>,
    pub users_tenant: String,
    /// Whether the entry belongs to a private run, which the tenant's administrators do not see.
    pub is_private: bool,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TrashContent {
    /// A run with its nested runs.
    Run {
        size_bytes: u64,
    },
    Artifact(Artifact),
    /// A model's name and its MLflow metadata.
    Model {
        metadata: Value,
    },
    Version {
        record: Box<ModelVersion>,
        /// MLflow metadata, or null.
        metadata: Value,
        aliases: Vec<String>,
        /// Stored with the model when the version leaves, because by default the oldest version decides the owner.
        model_owner: String,
    },
}

/// One deleted item.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TrashEntry {
    /// Run id or model name. It is read from the document's scope, which follows a renamed model.
    #[serde(skip)]
    pub name: String,
    #[serde(flatten)]
    pub owners: TrashOwners,
    pub deleted_by: String,
    pub deleted_us: u64,
    pub content: TrashContent,
    /// Document id. Empty until the entry is stored.
    #[serde(skip)]
    id: String,
}

impl TrashEntry {
    pub fn new(
        name: &str,
        owners: TrashOwners,
        by: &str,
        deleted_us: u64,
        content: TrashContent,
    ) -> Self {
        Self {
            name: name.to_owned(),
            owners,
            deleted_by: by.to_owned(),
            deleted_us,
            content,
            id: String::new(),
        }
    }

    pub fn is_stored(&self) -> bool {
        !self.id.is_empty()
    }

    pub fn kind(&self) -> TrashKind {
        match self.content {
            TrashContent::Run { .. } => TrashKind::Run,
            TrashContent::Artifact(_) => TrashKind::Artifact,
            TrashContent::Model { .. } | TrashContent::Version { .. } => TrashKind::Model,
        }
    }

    pub fn path(&self) -> Option<&str> {
        match &self.content {
            TrashContent::Artifact(file) => Some(&file.path),
            _ => None,
        }
    }

    pub fn version(&self) -> Option<u64> {
        match &self.content {
            TrashContent::Version { record, .. } => Some(record.version),
            _ => None,
        }
    }

    /// Returns the files that the entry itself refers to. Those of a run stay in the run's rows.
    pub(super) fn files(&self) -> &[Artifact] {
        match &self.content {
            TrashContent::Artifact(file) => std::slice::from_ref(file),
            TrashContent::Version { record, .. } => &record.files,
            TrashContent::Run { .. } | TrashContent::Model { .. } => &[],
        }
    }

    pub fn size_bytes(&self) -> u64 {
        match self.content {
            TrashContent::Run { size_bytes } => size_bytes,
            _ => total_bytes(self.files()),
        }
    }

    /// Decodes a document's id, scope and body.
    pub(super) fn decode((id, scope, body): (String, String, String)) -> Result<Self, sqlx::Error> {
        let stored: Self =
            serde_json::from_str(&body).map_err(|error| sqlx::Error::Decode(error.into()))?;
        let name = scope.split_once('/').unwrap_or_default().1.to_owned();
        Ok(Self { id, name, ..stored })
    }

    /// Stores the entry. `index` tells apart the entries of one deletion.
    pub(super) async fn insert(
        &mut self,
        transaction: &mut Transaction<'_>,
        index: usize,
    ) -> Result<(), sqlx::Error> {
        let scope = self.kind().scope(&self.name);
        self.id = format!("{scope}/{}/{index:08}", self.deleted_us);
        let body =
            serde_json::to_string(self).map_err(|error| sqlx::Error::Encode(error.into()))?;
        let sql = "INSERT INTO document (kind, id, scope, created_us, body) VALUES ('trash', $1, $2, $3, $4)";
        let statement = transaction.query(sql).bind(&self.id).bind(&scope);
        statement
            .bind(column(self.deleted_us))
            .bind(&body)
            .execute()
            .await
    }

    /// Removes the entry. Returns false if a concurrent request has restored or erased it.
    pub(super) async fn take(
        &self,
        transaction: &mut Transaction<'_>,
    ) -> Result<bool, sqlx::Error> {
        let sql = "DELETE FROM document WHERE kind = 'trash' AND id = $1 RETURNING id";
        let removed: Vec<(String,)> = transaction.query(sql).bind(&self.id).fetch_all().await?;
        Ok(!removed.is_empty())
    }
}

pub(super) fn total_bytes(files: &[Artifact]) -> u64 {
    files
        .iter()
        .map(|file| file.size_bytes)
        .fold(0, u64::saturating_add)
}

/// Returns the entries of one run or model, oldest first.
pub(super) async fn load(
    transaction: &mut Transaction<'_>,
    kind: TrashKind,
    name: &str,
) -> Result<Vec<TrashEntry>, sqlx::Error> {
    let sql = "SELECT id, scope, body FROM document WHERE kind = 'trash' AND scope = $1 ORDER BY created_us, id";
    let rows = transaction
        .query(sql)
        .bind(&kind.scope(name))
        .fetch_all()
        .await?;
    rows.into_iter().map(TrashEntry::decode).collect()
}
