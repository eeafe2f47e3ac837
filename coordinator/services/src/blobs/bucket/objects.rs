//! Reads, writes and lists the objects of one bucket.
//!
//! An upload is completed only after its SHA-256 is checked, so a visible blob is always complete. Reads check it again.

use super::providers::{Client, client};
use bytes::Bytes;
use coordinator_tracking::{BlobError, BlobId, blob_id, hex};
use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use object_store::multipart::MultipartStore;
use object_store::path::Path;
use object_store::signer::Signer;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt as _, PutMode, WriteMultipart};
use platform_spec::{BucketProvider, BucketUrl, is_sha256};
use ring::digest::{Context, SHA256};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Size of the parts of a multipart upload. S3 allows at most 10,000 parts, of at least 5 MiB.
pub const PART_BYTES: usize = 16 << 20;
const PARTS_IN_FLIGHT: usize = 2;
/// Number of objects that S3 lists in one response.
const PAGE_OBJECTS: usize = 1000;
const CONCURRENT_LISTINGS: usize = 16;

const BLOBS: &str = "blobs";
const OWNER: &str = "owner";
const DAMAGED: &str = ".damaged";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListedBlob {
    pub size_bytes: u64,
    pub modified_us: u64,
    /// Whether the bucket has only a quarantined copy.
    pub is_damaged: bool,
}

/// A prefix in a bucket. Cheap to clone.
#[derive(Clone)]
pub struct Bucket {
    url: Arc<BucketUrl>,
    client: Arc<dyn Client>,
    /// Whether another installation owns the prefix. If so, it may only be read.
    pub(in crate::blobs) is_foreign: bool,
}

impl Bucket {
    /// Creates a client from the provider's environment `variables`. Sends no request.
    pub fn open(url: &BucketUrl, variables: &[(String, String)]) -> Result<Self, BlobError> {
        let client = client(url, variables).map_err(|error| {
            BlobError::Unavailable(format!("invalid settings for {url}: {error}"))
        })?;
        Ok(Self {
            url: Arc::new(url.clone()),
            client,
            is_foreign: false,
        })
    }

    pub fn url(&self) -> &BucketUrl {
        &self.url
    }

    pub fn provider(&self) -> BucketProvider {
        self.url.provider
    }

    pub fn store(&self) -> &dyn ObjectStore {
        &*self.client
    }

    pub fn signer(&self) -> &dyn Signer {
        &*self.client
    }

    pub fn multipart(&self) -> &dyn MultipartStore {
        &*self.client
    }

    /// Returns the full key of an object under the prefix.
    pub fn key(&self, name: &str) -> Path {
        Path::from(format!("{}/{name}", self.url.prefix))
    }

    pub fn blob_key(&self, sha256: &str) -> Result<Path, BlobError> {
        Ok(self.key(&blob_name(sha256)?))
    }

    fn quarantine_key(&self, sha256: &str) -> Result<Path, BlobError> {
        Ok(self.key(&(blob_name(sha256)? + DAMAGED)))
    }

    /// Converts any error to `Unavailable`. A 404 for a write or a listing means that the bucket itself is missing.
    pub(in crate::blobs) fn failed(&self, error: object_store::Error) -> BlobError {
        let text = platform_transport::root_cause(&error).to_string();
        // All three providers explain an error in an XML element of this name.
        let message = text
            .split_once("<Message>")
            .and_then(|(_, rest)| rest.split_once("</Message>"));
        let cause = message.map_or(text.as_str(), |(message, _)| message);
        BlobError::Unavailable(format!("{}: {cause}", self.url))
    }

    pub(in crate::blobs) fn optional<T>(
        &self,
        result: object_store::Result<T>,
    ) -> Result<Option<T>, BlobError> {
        match result {
            Ok(found) => Ok(Some(found)),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(self.failed(error)),
        }
    }

    /// Returns the key and the size of a blob, or `None` if the bucket lacks it.
    pub async fn locate(&self, sha256: &str) -> Result<Option<ObjectMeta>, BlobError> {
        self.optional(self.store().head(&self.blob_key(sha256)?).await)
    }

    /// Streams a blob. If it is corrupt, an error takes the place of the last chunk.
    pub async fn get(
        &self,
        sha256: &str,
    ) -> Result<BoxStream<'static, Result<Bytes, BlobError>>, BlobError> {
        let Some(found) = self.optional(self.store().get(&self.blob_key(sha256)?).await)? else {
            let quarantined = self.store().head(&self.quarantine_key(sha256)?).await;
            return Err(match self.optional(quarantined)? {
                Some(_) => self.damaged(sha256),
                None => BlobError::NotFound(sha256.to_owned()),
            });
        };
        let (mut remaining, mut hasher) = (found.meta.size, Context::new(&SHA256));
        if remaining == 0 {
            self.verify(sha256, hasher.clone()).await?;
        }
        let blob = Arc::new((self.clone(), sha256.to_owned()));
        let chunks = found.into_stream().then(move |chunk| {
            if let Ok(chunk) = &chunk {
                hasher.update(chunk);
                remaining = remaining.saturating_sub(chunk.len() as u64);
            }
            // Verify before yielding the last chunk, because readers stop once they have the expected size.
            let (blob, complete) = (Arc::clone(&blob), (remaining == 0).then(|| hasher.clone()));
            async move {
                let (bucket, sha256) = &*blob;
                let chunk = chunk.map_err(|error| bucket.failed(error))?;
                if let Some(hasher) = complete {
                    bucket.verify(sha256, hasher).await?;
                }
                Ok(chunk)
            }
        });
        Ok(chunks.boxed())
    }

    /// Quarantines a blob whose hash does not match, so that it can be uploaded again.
    async fn verify(&self, sha256: &str, hasher: Context) -> Result<(), BlobError> {
        if digest(hasher) == sha256 {
            return Ok(());
        }
        // Read it a second time, because a fault on the network must not cost the only copy.
        if self.is_intact(sha256).await? {
            return Err(BlobError::Unavailable(format!(
                "{}: blob {sha256} was corrupted in transit",
                self.url
            )));
        }
        if !self.is_foreign {
            let (key, quarantined) = (self.blob_key(sha256)?, self.quarantine_key(sha256)?);
            match self.optional(self.store().rename(&key, &quarantined).await) {
                Ok(_) => tracing::error!(%quarantined, "quarantined corrupt blob"),
                Err(error) => {
                    tracing::error!(%key, %error, "failed to quarantine corrupt blob; replace or delete it")
                }
            }
        }
        Err(self.damaged(sha256))
    }

    fn damaged(&self, sha256: &str) -> BlobError {
        BlobError::Damaged {
            sha256: sha256.to_owned(),
            file: format!("{}/{}", self.url, blob_name(sha256).unwrap_or_default()),
        }
    }

    /// Reads a blob, and returns whether it exists and matches its SHA-256.
    pub async fn is_intact(&self, sha256: &str) -> Result<bool, BlobError> {
        let Some(found) = self.optional(self.store().get(&self.blob_key(sha256)?).await)? else {
            return Ok(false);
        };
        let (mut chunks, mut hasher) = (found.into_stream(), Context::new(&SHA256));
        while let Some(chunk) = chunks.next().await {
            hasher.update(&chunk.map_err(|error| self.failed(error))?);
        }
        Ok(digest(hasher) == sha256)
    }

    /// Stores a stream in bounded memory, replacing any existing copy. Stores nothing on a hash mismatch.
    pub async fn put(
        &self,
        sha256: &str,
        mut content: BoxStream<'_, Result<Bytes, BlobError>>,
    ) -> Result<(), BlobError> {
        let key = self.blob_key(sha256)?;
        let failed = |error| self.failed(error);
        let (mut hasher, mut upload) = (Context::new(&SHA256), AbortOnDrop(None));
        let (mut buffered, mut size_bytes) = (Vec::new(), 0);
        while let Some(chunk) = content.try_next().await? {
            hasher.update(&chunk);
            size_bytes += chunk.len();
            buffered.push(chunk);
            if upload.0.is_none() && size_bytes > PART_BYTES {
                let started = self.store().put_multipart(&key).await.map_err(failed)?;
                upload.0 = Some(WriteMultipart::new_with_chunk_size(started, PART_BYTES));
            }
            if let Some(parts) = &mut upload.0 {
                parts
                    .wait_for_capacity(PARTS_IN_FLIGHT)
                    .await
                    .map_err(failed)?;
                buffered.drain(..).for_each(|chunk| parts.put(chunk));
            }
        }
        let found = digest(hasher);
        if found != sha256 {
            return Err(BlobError::Mismatch {
                expected: sha256.to_owned(),
                found,
            });
        }
        let stored = match upload.0.take() {
            Some(parts) => parts.finish().await,
            None => self.store().put(&key, buffered.into_iter().collect()).await,
        };
        stored.map(drop).map_err(failed)
    }

    /// Deletes a blob and its quarantined copy, if they exist.
    pub async fn delete(&self, sha256: &str) -> Result<(), BlobError> {
        for key in [self.blob_key(sha256)?, self.quarantine_key(sha256)?] {
            self.optional(self.store().delete(&key).await)?;
        }
        Ok(())
    }

    pub async fn list(&self) -> Result<BTreeMap<BlobId, ListedBlob>, BlobError> {
        let mut listed = BTreeMap::new();
        let first_pages = self
            .store()
            .list(Some(&self.key(BLOBS)))
            .take(10 * PAGE_OBJECTS);
        if self.collect(first_pages.boxed(), &mut listed).await? == 10 * PAGE_OBJECTS {
            // Each page needs the previous one, so list a large store by its 256 folders, in parallel.
            let list = |shard: u8| {
                self.store()
                    .list(Some(&self.key(&format!("{BLOBS}/{shard:02x}"))))
            };
            let objects = futures::stream::iter(0..=u8::MAX)
                .flat_map_unordered(CONCURRENT_LISTINGS, list)
                .boxed();
            self.collect(objects, &mut listed).await?;
        }
        Ok(listed)
    }

    /// Adds the blobs among `objects` to `listed`, and returns the number of objects.
    async fn collect(
        &self,
        mut objects: BoxStream<'_, object_store::Result<ObjectMeta>>,
        listed: &mut BTreeMap<BlobId, ListedBlob>,
    ) -> Result<usize, BlobError> {
        let (folder, mut count) = (format!("{}/", self.key(BLOBS)), 0);
        while let Some(object) = objects.next().await {
            let object = object.map_err(|error| self.failed(error))?;
            count += 1;
            let name = object
                .location
                .as_ref()
                .strip_prefix(&folder)
                .unwrap_or_default();
            let blob = ListedBlob {
                size_bytes: object.size,
                modified_us: object.last_modified.timestamp_micros().max(0) as u64,
                is_damaged: name.ends_with(DAMAGED),
            };
            if name.find('/') == Some(2)
                && let Some(id) = blob_id(&name.trim_end_matches(DAMAGED).replacen('/', "", 1))
                && !(blob.is_damaged && listed.contains_key(&id))
            {
                listed.insert(id, blob);
            }
        }
        Ok(count)
    }

    pub(super) async fn has_blobs(&self) -> Result<bool, BlobError> {
        let first = self.store().list(Some(&self.key(BLOBS))).try_next().await;
        Ok(first.map_err(|error| self.failed(error))?.is_some())
    }

    /// Checks that the credentials allow writing and deleting.
    pub(super) async fn check_writable(&self) -> Result<(), BlobError> {
        let key = self.key(".platform-write-test");
        self.store()
            .put(&key, "test".into())
            .await
            .map_err(|error| self.failed(error))?;
        self.optional(self.store().delete(&key).await).map(drop)
    }

    /// Reads the installation id in the owner marker.
    pub(super) async fn owner(&self) -> Result<Option<String>, BlobError> {
        let Some(marker) = self.optional(self.store().get(&self.key(OWNER)).await)? else {
            return Ok(None);
        };
        let id = marker.bytes().await.map_err(|error| self.failed(error))?;
        Ok(Some(String::from_utf8_lossy(&id).trim().to_owned()))
    }

    /// Writes the owner marker. Returns whether it names `owner` afterwards.
    pub(super) async fn claim(&self, owner: &str, mode: PutMode) -> Result<bool, BlobError> {
        let (key, marker) = (self.key(OWNER), format!("{owner}\n"));
        match self
            .store()
            .put_opts(&key, marker.into(), mode.into())
            .await
        {
            Ok(_) | Err(object_store::Error::AlreadyExists { .. }) => {
                Ok(self.owner().await?.as_deref() == Some(owner))
            }
            Err(error) => Err(self.failed(error)),
        }
    }
}

/// An unfinished multipart upload. The provider bills for its parts until it is aborted.
struct AbortOnDrop(Option<WriteMultipart>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        if let (Some(upload), Ok(runtime)) = (self.0.take(), tokio::runtime::Handle::try_current())
        {
            runtime.spawn(upload.abort());
        }
    }
}

fn blob_name(sha256: &str) -> Result<String, BlobError> {
    match is_sha256(sha256) {
        true => Ok(format!("{BLOBS}/{}/{}", &sha256[..2], &sha256[2..])),
        false => Err(BlobError::Name(sha256.chars().take(80).collect())),
    }
}

fn digest(hasher: Context) -> String {
    hex(hasher.finish().as_ref())
}
