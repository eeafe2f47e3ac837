//! Deletes, restores, erases and lists trash entries. The entries of one call belong to one run or one model.

use super::entry::{self, TrashContent, TrashEntry, TrashKind};
use super::{artifacts, models, runs};
use crate::database::{Transaction, column};
use crate::error::TrackingError;
use crate::store::Tracking;
use crate::store::requests::MODELS_LOCK;
use futures::TryStreamExt as _;
use platform_spec::tracking::Artifact;

fn lock(entries: &[TrashEntry]) -> String {
    match entries.first() {
        Some(entry) if entry.kind() != TrashKind::Model => entry.name.clone(),
        _ => MODELS_LOCK.to_owned(),
    }
}

pub(super) async fn delete(
    transaction: &mut Transaction<'_>,
    entries: Vec<TrashEntry>,
) -> Result<Vec<TrashEntry>, sqlx::Error> {
    let mut deleted = Vec::with_capacity(entries.len());
    for mut entry in entries {
        let is_removed = match &entry.content {
            TrashContent::Run { .. } => runs::remove(transaction, &entry).await?,
            TrashContent::Artifact(file) => {
                artifacts::remove(transaction, &entry.name, file).await?
            }
            _ => models::remove(transaction, &mut entry).await?,
        };
        if is_removed {
            entry.insert(transaction, deleted.len()).await?;
            deleted.push(entry);
        }
    }
    Ok(deleted)
}

async fn restore_conflict(
    transaction: &mut Transaction<'_>,
    entries: &[TrashEntry],
) -> Result<Option<TrackingError>, sqlx::Error> {
    for entry in entries {
        let reason = match &entry.content {
            TrashContent::Run { .. } => None,
            TrashContent::Artifact(file) => {
                artifacts::conflict(transaction, &entry.name, file).await?
            }
            _ => models::conflict(transaction, entry).await?,
        };
        if reason.is_some() {
            return Ok(reason.map(TrackingError::Exists));
        }
    }
    Ok(None)
}

impl Tracking {
    /// Moves items to the trash and returns their stored entries. Skips items that have changed since they were read.
    /// A model must come after its versions.
    pub async fn move_to_trash(
        &self,
        entries: Vec<TrashEntry>,
    ) -> Result<Vec<TrashEntry>, TrackingError> {
        self.change_unreserved(lock(&entries), move |transaction| {
            Box::pin(async move { delete(transaction, entries).await.map(Ok) })
        })
        .await
    }

    /// Fails with [`TrackingError::Exists`] if something else has taken the place of an entry.
    pub async fn check_restore(&self, entries: &[TrashEntry]) -> Result<(), TrackingError> {
        let conflict = restore_conflict(&mut self.read().await?, entries).await?;
        conflict.map_or(Ok(()), Err)
    }

    /// Restores the entries that are still in the trash, and returns them. A model must come before its versions.
    pub async fn restore_from_trash(
        &self,
        entries: Vec<TrashEntry>,
    ) -> Result<Vec<TrashEntry>, TrackingError> {
        self.change_unreserved(lock(&entries), move |transaction| {
            Box::pin(async move {
                if let Some(error) = restore_conflict(transaction, &entries).await? {
                    return Ok(Err(error));
                }
                let mut restored = Vec::with_capacity(entries.len());
                for entry in entries {
                    if !entry.take(transaction).await? {
                        continue;
                    }
                    match &entry.content {
                        TrashContent::Run { .. } => runs::restore(transaction, &entry).await?,
                        TrashContent::Artifact(file) => {
                            artifacts::restore(transaction, &entry.name, file).await?
                        }
                        _ => models::restore(transaction, &entry).await?,
                    }
                    restored.push(entry);
                }
                Ok(Ok(restored))
            })
        })
        .await
    }

    /// Erases the entries that are still in the trash. Returns them, and the files that they referred to.
    pub async fn erase_from_trash(
        &self,
        entries: Vec<TrashEntry>,
    ) -> Result<(Vec<TrashEntry>, Vec<Artifact>), TrackingError> {
        self.change_unreserved(lock(&entries), move |transaction| {
            Box::pin(async move {
                let (mut erased, mut files) = (Vec::new(), Vec::new());
                for entry in entries {
                    if !entry.take(transaction).await? {
                        continue;
                    }
                    files.extend_from_slice(entry.files());
                    files.extend(match &entry.content {
                        TrashContent::Run { .. } => runs::erase(transaction, &entry.name).await?,
                        TrashContent::Version { record, .. } => {
                            runs::erase_artifacts(transaction, &record.run).await?
                        }
                        _ => Vec::new(),
                    });
                    erased.push(entry);
                }
                Ok(Ok((erased, files)))
            })
        })
        .await
    }

    /// Returns the trash entries of one run or model, oldest first.
    pub async fn trash_of(
        &self,
        kind: TrashKind,
        name: &str,
    ) -> Result<Vec<TrashEntry>, TrackingError> {
        Ok(entry::load(&mut self.read().await?, kind, name).await?)
    }

    /// Returns up to `limit` entries that `wanted` accepts, newest first.
    pub async fn list_trash(
        &self,
        kind: TrashKind,
        limit: usize,
        wanted: impl Fn(&TrashEntry) -> bool,
    ) -> Result<Vec<TrashEntry>, TrackingError> {
        let sql = "SELECT id, scope, body FROM document WHERE kind = 'trash' AND scope LIKE $1 \
                   ORDER BY created_us DESC, id";
        let mut snapshot = self.read().await?;
        let mut rows = snapshot.query(sql).bind(&kind.scope("%")).fetch();
        let mut found = Vec::new();
        while found.len() < limit
            && let Some(row) = rows.try_next().await?
        {
            let entry = TrashEntry::decode(row)?;
            if wanted(&entry) {
                found.push(entry);
            }
        }
        Ok(found)
    }

    /// Returns the runs or models that have entries from before `before_us`.
    pub async fn trashed_before(
        &self,
        kind: TrashKind,
        before_us: u64,
    ) -> Result<Vec<String>, TrackingError> {
        let sql = "SELECT DISTINCT SUBSTR(scope, LENGTH($1) + 1) FROM document \
                   WHERE kind = 'trash' AND scope LIKE $1 || '%' AND created_us < $2";
        let mut snapshot = self.read().await?;
        let query = snapshot
            .query(sql)
            .bind(&kind.scope(""))
            .bind(column(before_us));
        let names: Vec<(String,)> = query.fetch_all().await?;
        Ok(names.into_iter().map(|(name,)| name).collect())
    }
}
