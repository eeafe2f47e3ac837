//! Content-addressed storage for artifacts, models, packed folders and logs.
//!
//! A blob is written to a temporary file, verified, synced and renamed, so a visible blob is always complete. Reads
//! verify it again and quarantine it if it is corrupt, so that it can be uploaded again. Blobs are immutable, so
//! writers do not conflict.

mod inventory;
mod mentions;
mod references;
mod removal;
mod staging;
mod uses;

pub use inventory::{BlobId, Inventory, blob_id};
pub use mentions::{Mention, MentioningRow, find_mentions};

use crate::{DiskReserve, DiskSpace};
use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt, TryStreamExt};
use object_store::local::LocalFileSystem;
use object_store::path::Path as ObjectPath;
use object_store::{GetOptions, GetResult, GetResultPayload, ObjectStore, ObjectStoreExt};
use platform_spec::is_sha256;
use sha2::{Digest, Sha256};
use staging::StagedFile;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;
use tokio::sync::RwLock;

/// Chunk size for reading and sending blobs.
const READ_BYTES: u64 = 256 << 10;

/// Folder of uploads in flight.
const INCOMING: &str = "incoming";

#[derive(Debug, thiserror::Error)]
pub enum BlobError {
    /// The name is not a valid SHA-256.
    #[error("SHA-256 digest {0:?} is not 64 lower-case hexadecimal digits")]
    Name(String),
    /// The content does not match its SHA-256. Nothing was stored.
    #[error("SHA-256 mismatch: expected {expected}, got {found}; upload the file again")]
    Mismatch {
        /// SHA-256 given by the sender.
        expected: String,
        /// SHA-256 of the received content.
        found: String,
    },
    /// The blob exceeds the size limit. Nothing was stored.
    #[error("the blob exceeds the limit of {limit_bytes} bytes")]
    TooLarge { limit_bytes: u64 },
    /// The disk is full, or only the space reserved for the Raft log is left. Nothing was stored.
    #[error(
        "the disk of the artifact store is full; free some space and retry (`platform cluster status` shows \
         free and reserved space)"
    )]
    DiskFull,
    /// The blob is corrupt on disk. It has been quarantined and can be uploaded again.
    #[error(
        "blob {sha256} was damaged on disk and cannot be read: upload the file again, or restore {file} in \
         the artifact store from a backup"
    )]
    Damaged { sha256: String, file: String },
    #[error("blob {0} not found")]
    NotFound(String),
    /// The upload stream failed. Nothing was stored.
    #[error("upload interrupted: {0}")]
    Source(String),
    #[error("the artifact store is unavailable: {0}")]
    Unavailable(String),
}

impl From<object_store::Error> for BlobError {
    fn from(error: object_store::Error) -> Self {
        match error {
            object_store::Error::NotFound { path, .. } => Self::NotFound(path.replacen('/', "", 1)),
            error if is_full(&error) => Self::DiskFull,
            error => Self::Unavailable(error.to_string()),
        }
    }
}

impl From<io::Error> for BlobError {
    fn from(error: io::Error) -> Self {
        match is_full(&error) {
            true => Self::DiskFull,
            false => Self::Unavailable(error.to_string()),
        }
    }
}

fn is_full(error: &(dyn std::error::Error + 'static)) -> bool {
    let mut next = Some(error);
    while let Some(error) = next {
        if let Some(io) = error.downcast_ref::<io::Error>()
            && matches!(
                io.kind(),
                io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
            )
        {
            return true;
        }
        next = error.source();
    }
    false
}

/// The result of [`BlobStore::put`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PutOutcome {
    pub size_bytes: u64,
    pub existed: bool,
}

/// The artifact store. Cheap to clone.
#[derive(Debug, Clone)]
pub struct BlobStore {
    store: Arc<dyn ObjectStore>,
    /// Read-locked to publish a blob and write-locked to quarantine it, so that a fresh upload is never quarantined.
    rename_lock: Arc<RwLock<()>>,
    folder: Arc<Path>,
    reserve: Option<Arc<DiskReserve>>,
}

impl BlobStore {
    /// Opens or creates a store in a local folder. Removes interrupted uploads, so only one process may open it.
    pub async fn open(folder: &Path) -> Result<Self, BlobError> {
        let folder = folder.to_owned();
        tokio::task::spawn_blocking(move || {
            std::fs::create_dir_all(&folder)?;
            remove_unfinished(&folder)?;
            let store = LocalFileSystem::new_with_prefix(&folder)
                .map_err(io::Error::other)?
                // Sync to disk, because the sender deletes its own copy once the blob is acknowledged.
                .with_fsync(true);
            Ok(Self {
                store: Arc::new(store),
                rename_lock: Arc::default(),
                folder: folder.into(),
                reserve: None,
            })
        })
        .await
        .map_err(|error| BlobError::Unavailable(error.to_string()))?
    }

    /// Makes the store reject writes that would use the disk space reserved for the Raft log.
    pub fn with_reserve(mut self, reserve: DiskReserve) -> Self {
        self.reserve = Some(Arc::new(reserve));
        self
    }

    pub fn fits(&self, size_bytes: u64) -> bool {
        self.reserve
            .as_ref()
            .is_none_or(|reserve| reserve.fits(size_bytes))
    }

    /// Returns the disk space, or `None` without [`Self::with_reserve`] or if the file system reports no size.
    pub fn space(&self) -> Option<DiskSpace> {
        let space = self.reserve.as_ref()?.space().ok();
        space.filter(|space| space.total_bytes > 0)
    }

    pub async fn inventory(&self) -> Result<Inventory, BlobError> {
        let folder = Arc::clone(&self.folder);
        let listing = tokio::task::spawn_blocking(move || Inventory::read(&folder));
        Ok(listing.await.map_err(io::Error::from)??)
    }

    /// Returns the size and modification time (in microseconds) of each blob, including quarantined ones.
    pub async fn sizes_and_times(&self) -> Result<Vec<(BlobId, u64, u64)>, BlobError> {
        let folder = Arc::clone(&self.folder);
        let listing = tokio::task::spawn_blocking(move || removal::list(&folder));
        Ok(listing.await.map_err(io::Error::from)??)
    }

    /// Deletes blobs and their quarantined copies. Blocks the thread. `guard` gets each hash and a quick function that
    /// takes the blob out of the store, so that it can check and remove under one lock.
    pub fn remove_guarded(
        &self,
        hashes: &[String],
        guard: impl Fn(&str, &dyn Fn() -> io::Result<()>) -> io::Result<()>,
    ) -> Result<(), BlobError> {
        Ok(removal::remove(
            &self.folder,
            &self.folder.join(INCOMING),
            hashes,
            guard,
        )?)
    }

    /// Stores a blob without reading the existing copy, which may be unreadable.
    pub async fn replace(
        &self,
        sha256: &str,
        bytes: BoxStream<'static, Result<Bytes, BlobError>>,
    ) -> Result<(), BlobError> {
        self.write(bytes, Some(sha256), u64::MAX).await.map(drop)
    }

    /// Stores a stream under its SHA-256, in bounded memory. Stores nothing on a hash mismatch or above `limit_bytes`.
    /// An existing blob is verified instead of rewritten, but the stream is still consumed and checked.
    pub async fn put<S, E>(
        &self,
        sha256: &str,
        bytes: S,
        limit_bytes: u64,
    ) -> Result<PutOutcome, BlobError>
    where
        S: Stream<Item = Result<Bytes, E>>,
        E: std::fmt::Display,
    {
        // Check that an already stored blob is intact, because the sender deletes its copy after the upload.
        let existed = self.exists(sha256).await? && self.is_intact(sha256).await?;
        let (_, size_bytes) = match existed {
            true => receive(bytes, Some(sha256), limit_bytes, None).await?,
            false => self.write(bytes, Some(sha256), limit_bytes).await?,
        };
        Ok(PutOutcome {
            size_bytes,
            existed,
        })
    }

    /// Stores a stream whose SHA-256 is not known in advance. Returns the hash and the size in bytes.
    pub async fn put_unhashed<S, E>(
        &self,
        bytes: S,
        limit_bytes: u64,
    ) -> Result<(String, u64), BlobError>
    where
        S: Stream<Item = Result<Bytes, E>>,
        E: std::fmt::Display,
    {
        self.write(bytes, None, limit_bytes).await
    }

    async fn write<S, E>(
        &self,
        bytes: S,
        expected: Option<&str>,
        limit_bytes: u64,
    ) -> Result<(String, u64), BlobError>
    where
        S: Stream<Item = Result<Bytes, E>>,
        E: std::fmt::Display,
    {
        let mut staged =
            StagedFile::create(&self.folder.join(INCOMING), self.reserve.clone()).await?;
        let (sha256, size_bytes) =
            match receive(bytes, expected, limit_bytes, Some(&mut staged)).await {
                Ok(received) => received,
                Err(error) => {
                    staged.discard().await;
                    return Err(error);
                }
            };
        staged.finish().await?;
        let _guard = self.rename_lock.read().await;
        // The rename may replace an identical blob, which is harmless.
        let from = ObjectPath::from(format!("{INCOMING}/{}", staged.name()));
        self.store.rename(&from, &location(&sha256)?).await?;
        Ok((sha256, size_bytes))
    }

    /// Streams a blob. If it is corrupt, an error takes the place of the last chunk.
    pub async fn get(
        &self,
        sha256: &str,
    ) -> Result<BoxStream<'static, Result<Bytes, BlobError>>, BlobError> {
        let location = location(sha256)?;
        let found = self.store.get(&location).await;
        let is_missing = matches!(found, Err(object_store::Error::NotFound { .. }));
        if is_missing && self.store.head(&quarantine_path(&location)).await.is_ok() {
            return Err(damaged(sha256, &location));
        }
        let found = found?;
        let mut remaining = found.meta.size;
        let mut hasher = Sha256::new();
        let etag = found.meta.e_tag.clone();
        if remaining == 0 {
            self.verify(sha256, &hasher, etag.as_deref()).await?;
        }
        let (store, sha256) = (self.clone(), sha256.to_owned());
        let chunks = read_chunks(found);
        Ok(chunks
            .and_then(move |chunk| {
                hasher.update(&chunk);
                remaining = remaining.saturating_sub(chunk.len() as u64);
                // Verify before yielding the last chunk, because readers stop once they have the expected size.
                let digest = (remaining == 0).then(|| hasher.clone());
                let (store, sha256, etag) = (store.clone(), sha256.clone(), etag.clone());
                async move {
                    if let Some(digest) = digest {
                        store.verify(&sha256, &digest, etag.as_deref()).await?;
                    }
                    Ok(chunk)
                }
            })
            .boxed())
    }

    /// Streams part of a blob, without verifying it.
    pub async fn get_range(
        &self,
        sha256: &str,
        range: std::ops::Range<u64>,
    ) -> Result<BoxStream<'static, Result<Bytes, BlobError>>, BlobError> {
        let options = GetOptions {
            range: Some(range.into()),
            ..GetOptions::default()
        };
        Ok(read_chunks(
            self.store.get_opts(&location(sha256)?, options).await?,
        ))
    }

    /// Quarantines a blob whose hash does not match, unless `etag` shows that it was replaced since it was read.
    async fn verify(
        &self,
        sha256: &str,
        found: &Sha256,
        etag: Option<&str>,
    ) -> Result<(), BlobError> {
        let found = hex(&found.clone().finalize());
        if found == sha256 {
            return Ok(());
        }
        let location = location(sha256)?;
        let _guard = self.rename_lock.write().await;
        let current = self.store.head(&location).await;
        if current.is_ok_and(|current| current.e_tag.as_deref() == etag) {
            let quarantined = quarantine_path(&location);
            tracing::error!(%quarantined, found, "quarantined corrupt blob");
            self.store.rename(&location, &quarantined).await?;
        }
        Err(damaged(sha256, &location))
    }

    /// Verifies a stored blob by reading it, and quarantines it if it is corrupt.
    async fn is_intact(&self, sha256: &str) -> Result<bool, BlobError> {
        let reading = async {
            let mut chunks = self.get(sha256).await?;
            while chunks.try_next().await?.is_some() {}
            Ok(())
        };
        match reading.await {
            Ok(()) => Ok(true),
            Err(BlobError::Damaged { .. } | BlobError::NotFound(_)) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Deletes a blob that is now stored elsewhere.
    pub async fn remove_moved(&self, sha256: &str) -> Result<(), BlobError> {
        match self.store.delete(&location(sha256)?).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    pub async fn exists(&self, sha256: &str) -> Result<bool, BlobError> {
        Ok(self.size(sha256).await?.is_some())
    }

    /// Returns the blob's size in bytes, or `None` if it does not exist.
    pub async fn size(&self, sha256: &str) -> Result<Option<u64>, BlobError> {
        match self.store.head(&location(sha256)?).await {
            Ok(found) => Ok(Some(found.size)),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}

/// Streams an object in large chunks. `object_store` would read 8 KiB at a time, with a thread switch for each.
fn read_chunks(found: GetResult) -> BoxStream<'static, Result<Bytes, BlobError>> {
    let file = match found.payload {
        GetResultPayload::File(file, _) => file,
        GetResultPayload::Stream(stream) => return stream.map_err(BlobError::from).boxed(),
    };
    let end = found.range.end;
    let next = move |(file, offset): (std::fs::File, u64)| async move {
        let read = move || {
            let length = READ_BYTES.min(end - offset);
            let mut chunk = vec![0; length as usize];
            file.read_exact_at(&mut chunk, offset)?;
            io::Result::Ok((length > 0).then(|| (chunk.into(), (file, offset + length))))
        };
        tokio::task::spawn_blocking(read).await?
    };
    let chunks = futures::stream::try_unfold((file, found.range.start), next);
    chunks
        .map_err(|error: io::Error| BlobError::Unavailable(error.to_string()))
        .boxed()
}

/// Returns the path `ab/cdef...`. Sharding over 256 folders keeps each one small.
fn location(sha256: &str) -> Result<ObjectPath, BlobError> {
    if is_sha256(sha256) {
        Ok(ObjectPath::from(format!(
            "{}/{}",
            &sha256[..2],
            &sha256[2..]
        )))
    } else {
        Err(BlobError::Name(sha256.chars().take(80).collect()))
    }
}

fn quarantine_path(location: &ObjectPath) -> ObjectPath {
    ObjectPath::from(format!("{location}.damaged"))
}

fn damaged(sha256: &str, location: &ObjectPath) -> BlobError {
    BlobError::Damaged {
        sha256: sha256.to_owned(),
        file: location.to_string(),
    }
}

/// Consumes a stream and returns its SHA-256 and size.
async fn receive<S, E>(
    bytes: S,
    expected: Option<&str>,
    limit_bytes: u64,
    mut staged: Option<&mut StagedFile>,
) -> Result<(String, u64), BlobError>
where
    S: Stream<Item = Result<Bytes, E>>,
    E: std::fmt::Display,
{
    let mut bytes = std::pin::pin!(bytes.map_err(|error| BlobError::Source(error.to_string())));
    let mut hasher = Sha256::new();
    let mut size_bytes = 0_u64;
    while let Some(chunk) = bytes.try_next().await? {
        size_bytes += chunk.len() as u64;
        if size_bytes > limit_bytes {
            return Err(BlobError::TooLarge { limit_bytes });
        }
        hasher.update(&chunk);
        if let Some(staged) = &mut staged {
            staged.append(chunk).await?;
        }
    }
    let found = hex(&hasher.finalize());
    match expected.filter(|expected| *expected != found) {
        Some(expected) => Err(BlobError::Mismatch {
            expected: expected.to_owned(),
            found,
        }),
        None => Ok((found, size_bytes)),
    }
}

/// Bytes as lower-case hexadecimal digits.
pub fn hex(bytes: &[u8]) -> String {
    hex::encode(bytes)
}

/// Removes interrupted uploads. Earlier releases left theirs next to the blobs, with a `#` in the name.
fn remove_unfinished(folder: &Path) -> io::Result<()> {
    match std::fs::remove_dir_all(folder.join(INCOMING)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    for entry in std::fs::read_dir(folder)? {
        let entry = entry?;
        if !entry.file_type()?.is_dir() {
            continue;
        }
        for blob in std::fs::read_dir(entry.path())? {
            let blob = blob?;
            if blob.file_name().as_encoded_bytes().contains(&b'#') {
                std::fs::remove_file(blob.path())?;
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_disk_full_in_nested_error_sources() {
        let full = |kind| object_store::Error::Generic {
            store: "local",
            source: Box::new(object_store::Error::Generic {
                store: "local",
                source: Box::new(io::Error::from(kind)),
            }),
        };
        assert!(matches!(
            BlobError::from(full(io::ErrorKind::StorageFull)),
            BlobError::DiskFull
        ));
        assert!(matches!(
            BlobError::from(full(io::ErrorKind::QuotaExceeded)),
            BlobError::DiskFull
        ));
        assert!(matches!(
            BlobError::from(full(io::ErrorKind::PermissionDenied)),
            BlobError::Unavailable(_)
        ));
    }
}
