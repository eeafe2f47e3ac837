//! Stores the recent uses of blobs, so that they protect a blob from garbage collection across restarts and failovers.

use super::inventory::{BlobId, blob_id};
use crate::documents::{self, Edits, Selector};
use crate::error::TrackingError;
use crate::store::Tracking;
use platform_spec::storage::FileUse;

/// Kind and scope of the documents. Their ids are the hashes.
pub(super) const USES: &str = "file-use";
const START: &str = "file-use-start";

impl Tracking {
    pub async fn blob_uses(&self) -> Result<Vec<(BlobId, FileUse)>, TrackingError> {
        let mut uses = Vec::new();
        for document in self.documents(USES, Selector::Scope(USES)).await? {
            uses.extend(blob_id(&document.id).zip(Some(document.read::<FileUse>()?)));
        }
        Ok(uses)
    }

    /// Merges uses into the stored ones.
    pub async fn save_blob_uses(&self, uses: Vec<(BlobId, FileUse)>) -> Result<(), TrackingError> {
        let saved = self.change(USES, move |transaction| {
            Box::pin(async move {
                let mut edits = Edits::default();
                for (blob, mut used) in uses {
                    let id = hex::encode(blob);
                    used.merge(&documents::load::<FileUse>(transaction, USES, &id).await?);
                    edits = edits
                        .put(id, USES, &used)
                        .map_err(|error| sqlx::Error::Encode(error.into()))?;
                }
                documents::write(transaction, USES, edits).await.map(Ok)
            })
        });
        saved.await
    }

    /// Deletes the uses of those `blobs` that were last used before `before_us`.
    pub async fn expire_blob_uses(
        &self,
        blobs: Vec<BlobId>,
        before_us: u64,
    ) -> Result<(), TrackingError> {
        let expired = self.change(USES, move |transaction| {
            Box::pin(async move {
                let mut edits = Edits::default();
                for blob in blobs {
                    let id = hex::encode(blob);
                    if documents::load::<FileUse>(transaction, USES, &id)
                        .await?
                        .used_us
                        < before_us
                    {
                        edits = edits.remove(id);
                    }
                }
                documents::write(transaction, USES, edits).await.map(Ok)
            })
        });
        expired.await
    }

    /// Returns since when uses have been noted. The first call sets that time to `since_us`.
    pub async fn blob_uses_start(&self, since_us: u64) -> Result<u64, TrackingError> {
        if let Some(start) = self.documents(START, Selector::Id(START)).await?.pop() {
            return Ok(start.body["since_us"].as_u64().unwrap_or(start.created_us));
        }
        let edits =
            Edits::default().put(START, START, &serde_json::json!({ "since_us": since_us }))?;
        self.update_documents(START, Selector::Id(START), move |_, _| {
            Ok((edits, since_us))
        })
        .await
    }
}
