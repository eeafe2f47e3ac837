//! The parts of unfinished uploads: `uploads/SHA256/UPLOAD/INDEX` in the bucket.
//!
//! Each part is an ordinary object. So every provider can sign a URL for it, a listing shows what has arrived, and the
//! coordinator can read it before anything is published. The parts of a native multipart upload cannot be read.

use crate::blobs::bucket::{Bucket, PART_BYTES};
use coordinator_tracking::BlobError;
use futures::{StreamExt as _, TryStreamExt as _};
use http::{HeaderName, HeaderValue, Method};
use object_store::path::Path;
use object_store::signer::SignedUrlOptions;
use object_store::{ObjectMeta, ObjectStoreExt as _};
use platform_proto::http::{UploadPart, UploadStatus};
use platform_spec::BucketProvider;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A presigned URL cannot be revoked, so it is short-lived. Clients request a new one when it has expired.
pub(super) const URL_LIFETIME: Duration = Duration::from_secs(15 * 60);
const UPLOADS: &str = "uploads";
/// Extension of an object that holds the id of a multipart upload, so that it can be aborted after a crash.
const MULTIPART: &str = "multipart";

/// One uploader's parts of one blob.
#[derive(Clone)]
pub(super) struct Staging {
    pub bucket: Bucket,
    pub sha256: String,
    pub size_bytes: u64,
    pub folder: String,
}

impl Staging {
    pub fn new(bucket: Bucket, uploader: &[u8], sha256: &str, size_bytes: u64) -> Self {
        let folder = format!(
            "{UPLOADS}/{sha256}/{}-{size_bytes}",
            blake3::hash(uploader).to_hex()
        );
        Self {
            bucket,
            sha256: sha256.to_owned(),
            size_bytes,
            folder,
        }
    }

    pub fn part_count(&self) -> usize {
        self.size_bytes.div_ceil(PART_BYTES as u64) as usize
    }

    pub fn offset(&self, index: usize) -> u64 {
        self.size_bytes.min(index as u64 * PART_BYTES as u64)
    }

    pub fn part_bytes(&self, index: usize) -> u64 {
        self.offset(index + 1) - self.offset(index)
    }

    pub fn part_key(&self, index: usize) -> Path {
        self.bucket.key(&format!("{}/{index}", self.folder))
    }

    pub fn multipart_marker(&self, id: &str) -> Path {
        self.bucket.key(&format!(
            "{}/{}.{MULTIPART}",
            self.folder,
            blake3::hash(id.as_bytes()).to_hex()
        ))
    }

    /// Returns the indices of the parts that have arrived.
    pub async fn received(&self) -> Result<BTreeSet<usize>, BlobError> {
        let objects = list(&self.bucket, &self.folder).await?;
        Ok(objects
            .iter()
            .filter_map(|object| object.location.filename()?.parse().ok())
            .collect())
    }

    /// Adds the URLs and headers for uploading these parts to `status`.
    pub async fn sign(
        &self,
        indices: Vec<usize>,
        status: &mut UploadStatus,
    ) -> object_store::Result<()> {
        let mut options = SignedUrlOptions::new();
        for (name, value) in self.required_headers().await? {
            status.headers.insert(name.to_owned(), value.to_owned());
            // Azure's signatures cannot cover headers.
            if self.bucket.provider() != BucketProvider::Azure {
                options = options.with_signed_header(
                    HeaderName::from_static(name),
                    HeaderValue::from_static(value),
                );
            }
        }
        for index in indices {
            let key = self.part_key(index);
            let url = self
                .bucket
                .signer()
                .signed_url_opts(Method::PUT, &key, URL_LIFETIME, &options)
                .await?;
            status.parts.push(UploadPart {
                offset: self.offset(index),
                size_bytes: self.part_bytes(index),
                url: url.into(),
            });
        }
        Ok(())
    }

    async fn required_headers(&self) -> object_store::Result<Vec<(&'static str, &'static str)>> {
        Ok(match self.bucket.provider() {
            BucketProvider::Gcs => Vec::new(),
            BucketProvider::Azure => vec![("x-ms-blob-type", "BlockBlob")],
            BucketProvider::S3 => {
                // A part can be written only once, so it cannot change between being hashed and being copied.
                let mut headers = vec![("if-none-match", "*")];
                // AWS rejects unsigned `x-amz-` headers. Other stores may accept one that turns the PUT into a copy of
                // another tenant's blob, so add a condition that no source meets.
                let url = self
                    .bucket
                    .signer()
                    .signed_url(Method::PUT, &self.part_key(0), URL_LIFETIME)
                    .await?;
                if !url
                    .host_str()
                    .is_some_and(|host| host.ends_with(".amazonaws.com"))
                {
                    headers.push(("x-amz-copy-source-if-match", "none"));
                }
                headers
            }
        })
    }

    pub async fn delete(&self) -> Result<(), BlobError> {
        delete(
            &self.bucket,
            &self.sha256,
            list(&self.bucket, &self.folder).await?,
        )
        .await
    }
}

/// Deletes every uploader's parts of a blob.
pub(crate) async fn delete_uploads_of(bucket: &Bucket, sha256: &str) -> Result<(), BlobError> {
    delete(
        bucket,
        sha256,
        list(bucket, &format!("{UPLOADS}/{sha256}")).await?,
    )
    .await
}

/// Deletes the uploads that have received nothing since `before_us`.
pub(super) async fn delete_abandoned(bucket: &Bucket, before_us: u64) -> Result<(), BlobError> {
    let prefix = format!("{}/", bucket.key(UPLOADS));
    let mut uploads: BTreeMap<(String, String), Vec<ObjectMeta>> = BTreeMap::new();
    for object in list(bucket, UPLOADS).await? {
        let name = object
            .location
            .as_ref()
            .strip_prefix(&prefix)
            .unwrap_or_default()
            .to_owned();
        if let [sha256, upload, _] = name.split('/').collect::<Vec<_>>()[..]
            && platform_spec::is_sha256(sha256)
        {
            uploads
                .entry((sha256.to_owned(), upload.to_owned()))
                .or_default()
                .push(object);
        }
    }
    for ((sha256, _), objects) in uploads {
        if objects
            .iter()
            .all(|object| (object.last_modified.timestamp_micros() as u64) < before_us)
        {
            delete(bucket, &sha256, objects).await?;
        }
    }
    Ok(())
}

async fn list(bucket: &Bucket, folder: &str) -> Result<Vec<ObjectMeta>, BlobError> {
    let objects = bucket.store().list(Some(&bucket.key(folder)));
    objects
        .try_collect()
        .await
        .map_err(|error| bucket.failed(error))
}

async fn delete(bucket: &Bucket, sha256: &str, objects: Vec<ObjectMeta>) -> Result<(), BlobError> {
    let blob = bucket.blob_key(sha256)?;
    let mut keys = Vec::new();
    for ObjectMeta { location, .. } in objects {
        if location.extension() == Some(MULTIPART)
            && let Some(marker) = bucket.optional(bucket.store().get(&location).await)?
        {
            let id = marker.bytes().await.map_err(|error| bucket.failed(error))?;
            let id = String::from_utf8_lossy(&id).into_owned();
            if let Err(error) =
                bucket.optional(bucket.multipart().abort_multipart(&blob, &id).await)
            {
                tracing::warn!(%blob, %error, "failed to abort a multipart upload");
            }
        }
        keys.push(location);
    }
    let mut deleted = bucket
        .store()
        .delete_stream(futures::stream::iter(keys).map(Ok).boxed());
    while let Some(outcome) = deleted.next().await {
        bucket.optional(outcome)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_abandoned_uploads_are_deleted_on_minio() {
        let Some(minio) = platform_e2e::Minio::start() else {
            return;
        };
        let bucket = Bucket::open(&minio.url().parse().unwrap(), &minio.variables()).unwrap();
        let staging = Staging::new(bucket.clone(), b"tenant", &"a".repeat(64), 1);
        let (store, blob) = (bucket.store(), bucket.blob_key(&staging.sha256).unwrap());
        store.put(&blob, "published".into()).await.unwrap();
        let id = bucket.multipart().create_multipart(&blob).await.unwrap();
        store
            .put(&staging.multipart_marker(&id), id.clone().into())
            .await
            .unwrap();
        store.put(&staging.part_key(0), "x".into()).await.unwrap();
        let objects = list(&bucket, UPLOADS).await.unwrap();
        let newest_us = objects
            .iter()
            .map(|object| object.last_modified.timestamp_micros() as u64)
            .max()
            .unwrap();

        for (before_us, remaining) in [(newest_us, 2), (newest_us + 1, 0)] {
            delete_abandoned(&bucket, before_us).await.unwrap();
            assert_eq!(list(&bucket, UPLOADS).await.unwrap().len(), remaining);
            let added = bucket.multipart().put_part(&blob, &id, 0, "x".into()).await;
            assert_eq!(added.is_ok(), remaining > 0);
        }
        store.head(&blob).await.unwrap();
    }
}
