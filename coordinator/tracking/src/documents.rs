//! A store for small JSON documents: experiments, run inputs, logged models and traces.
//!
//! The API layer defines their contents. Updates are atomic read-modify-write operations.

use crate::database::{Transaction, column, placeholders, record};
use crate::error::TrackingError;
use crate::store::Tracking;
use crate::store::change::ChangeResult;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use sqlx::AssertSqlSafe;
use std::time::{SystemTime, UNIX_EPOCH};

#[derive(Debug, Clone, PartialEq)]
pub struct Document {
    /// Id, unique within the document's kind.
    pub id: String,
    /// Key of the parent entity, by which documents are listed.
    pub scope: String,
    pub created_us: u64,
    pub body: Value,
}

impl Document {
    /// Deserialises the body. Fails if the stored JSON does not match `T`.
    pub fn read<T: DeserializeOwned>(&self) -> Result<T, TrackingError> {
        T::deserialize(&self.body).map_err(|error| {
            let id = &self.id;
            TrackingError::Damaged(format!("failed to decode document {id:?}: {error}"))
        })
    }
}

/// A batch of document writes and deletions.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Edits {
    put: Vec<(String, String, Value)>,
    removed: Vec<String>,
}

impl Edits {
    /// Inserts or replaces a document. An existing document keeps its scope. Fails if `body` cannot be serialised.
    pub fn put(
        mut self,
        id: impl Into<String>,
        scope: impl Into<String>,
        body: &impl Serialize,
    ) -> Result<Self, TrackingError> {
        let body = serde_json::to_value(body).map_err(|error| {
            TrackingError::Invalid(format!("failed to encode document: {error}"))
        })?;
        self.put.push((id.into(), scope.into(), body));
        Ok(self)
    }

    pub fn remove(mut self, id: impl Into<String>) -> Self {
        self.removed.push(id.into());
        self
    }
}

#[derive(Debug, Clone, Copy)]
pub enum Selector<'a> {
    Id(&'a str),
    /// All documents with this scope (the key of their parent entity), oldest first.
    Scope(&'a str),
    /// The documents with these ids. Missing ones are skipped.
    Ids(&'a [&'a str]),
}

const MAX_IDS_PER_QUERY: usize = 500;

record! {
    struct Row {
        id: String,
        scope: String,
        created_us: i64,
        body: String,
    }
}

impl Row {
    fn document(self) -> Result<Document, sqlx::Error> {
        let body = serde_json::from_str(&self.body);
        Ok(Document {
            id: self.id,
            scope: self.scope,
            created_us: self.created_us as u64,
            body: body.map_err(|error| sqlx::Error::Decode(error.into()))?,
        })
    }
}

pub(crate) async fn read(
    transaction: &mut Transaction<'_>,
    kind: &str,
    selector: Selector<'_>,
) -> Result<Vec<Document>, sqlx::Error> {
    let (sql, value) = match selector {
        Selector::Ids(ids) => return read_by_ids(transaction, kind, ids).await,
        Selector::Id(id) => (
            "SELECT id, scope, created_us, body FROM document WHERE kind = $1 AND id = $2",
            id,
        ),
        Selector::Scope(scope) => (
            "SELECT id, scope, created_us, body FROM document WHERE kind = $1 AND scope = $2 \
             ORDER BY created_us, id",
            scope,
        ),
    };
    let query = transaction.query(sql).bind(kind).bind(value);
    let rows: Vec<Row> = query.fetch_all().await?;
    rows.into_iter().map(Row::document).collect()
}

async fn read_by_ids(
    transaction: &mut Transaction<'_>,
    kind: &str,
    ids: &[&str],
) -> Result<Vec<Document>, sqlx::Error> {
    let mut found = Vec::new();
    for ids in ids.chunks(MAX_IDS_PER_QUERY) {
        let sql = format!(
            "SELECT id, scope, created_us, body FROM document WHERE kind = $1 AND id IN {}",
            placeholders(2, 1, ids.len())
        );
        let mut query = transaction.query(AssertSqlSafe(sql)).uncached().bind(kind);
        for id in ids {
            query = query.bind(*id);
        }
        let rows: Vec<Row> = query.fetch_all().await?;
        for row in rows {
            found.push(row.document()?);
        }
    }
    Ok(found)
}

pub(crate) async fn write(
    transaction: &mut Transaction<'_>,
    kind: &str,
    edits: Edits,
) -> Result<(), sqlx::Error> {
    for (id, scope, body) in edits.put {
        let statement = transaction.query(
            "INSERT INTO document (kind, id, scope, created_us, body) VALUES ($1, $2, $3, $4, $5) \
             ON CONFLICT (kind, id) DO UPDATE SET body = excluded.body",
        );
        let statement = statement.bind(kind).bind(&id).bind(&scope);
        let statement = statement.bind(column(now_us())).bind(&body.to_string());
        statement.execute().await?;
    }
    for id in edits.removed {
        let statement = transaction.query("DELETE FROM document WHERE kind = $1 AND id = $2");
        statement.bind(kind).bind(&id).execute().await?;
    }
    Ok(())
}

/// Loads and deserialises a document, or returns the default if it does not exist.
pub(crate) async fn load<T: DeserializeOwned + Default>(
    transaction: &mut Transaction<'_>,
    kind: &str,
    id: &str,
) -> Result<T, sqlx::Error> {
    match read(transaction, kind, Selector::Id(id)).await?.pop() {
        Some(found) => {
            serde_json::from_value(found.body).map_err(|error| sqlx::Error::Decode(error.into()))
        }
        None => Ok(T::default()),
    }
}

/// Stores a document, using its id as its scope.
pub(crate) async fn save(
    transaction: &mut Transaction<'_>,
    kind: &str,
    id: &str,
    body: &impl Serialize,
) -> Result<(), sqlx::Error> {
    let edits = Edits::default().put(id, id, body);
    write(
        transaction,
        kind,
        edits.map_err(|error| sqlx::Error::Encode(error.into()))?,
    )
    .await
}

pub(crate) fn now_us() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| since.as_micros() as u64)
}

impl Tracking {
    pub async fn documents(
        &self,
        kind: &str,
        selector: Selector<'_>,
    ) -> Result<Vec<Document>, TrackingError> {
        Ok(read(&mut self.read().await?, kind, selector).await?)
    }

    /// Updates documents atomically. `change` receives the selected documents and, when selecting by scope, the total
    /// number of documents of this kind. Nothing is written if `change` fails.
    pub async fn update_documents<T: Send + 'static>(
        &self,
        kind: &'static str,
        selector: Selector<'_>,
        change: impl FnOnce(Vec<Document>, u64) -> Result<(Edits, T), TrackingError> + Send + 'static,
    ) -> Result<T, TrackingError> {
        let (by_id, name) = match selector {
            Selector::Id(id) => (true, id.to_owned()),
            Selector::Scope(scope) => (false, scope.to_owned()),
            Selector::Ids(_) => {
                let message = "documents can only be updated by a single id or by scope".to_owned();
                return Err(TrackingError::Invalid(message));
            }
        };
        // Lock all documents of this kind, or two new documents could be assigned the same number.
        self.change(format!("documents {kind}"), move |transaction| {
            Box::pin(async move {
                let selector = match by_id {
                    true => Selector::Id(&name),
                    false => Selector::Scope(&name),
                };
                let found = read(transaction, kind, selector).await?;
                let count = match by_id {
                    true => found.len() as u64,
                    false => count(transaction, kind).await?,
                };
                let (edits, result) = match change(found, count) {
                    Ok(changed) => changed,
                    Err(error) => return ChangeResult::Ok(Err(error)),
                };
                write(transaction, kind, edits).await?;
                Ok(Ok(result))
            })
        })
        .await
    }
}

async fn count(transaction: &mut Transaction<'_>, kind: &str) -> Result<u64, sqlx::Error> {
    let query = transaction.query("SELECT COUNT(*) FROM document WHERE kind = $1");
    let (count,): (i64,) = query.bind(kind).fetch_one().await?;
    Ok(count as u64)
}
