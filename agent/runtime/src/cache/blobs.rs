//! The node's size-limited LRU cache of content-addressed blobs.
//!
//! A [`Blob`] handle pins its file against eviction. Concurrent requests share one download. Blobs left by a previous
//! agent are verified before first use, so that disk corruption never reaches a run.

use crate::attempt::{LaunchFailure, storage_failure};
use agent_host::tree;
use futures::future::BoxFuture;
use platform_spec::is_sha256;
use sha2::{Digest, Sha256};
use std::collections::HashMap;
use std::fs;
use std::io::{self, Seek as _, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};
use std::time::SystemTime;

/// An error reading a blob from its source.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    /// The blob does not exist in the store.
    #[error("file {0} not found in the file store")]
    Missing(String),
    /// The store is unreachable or the transfer was interrupted.
    #[error("{0}")]
    Unavailable(String),
}

/// Provides blob content. Implemented by the coordinator client and by tests.
pub trait BlobSource: Send + Sync + std::fmt::Debug + 'static {
    /// Streams a blob into `sink`, stopping at the first sink error.
    fn read<'a>(
        &'a self,
        sha256: &'a str,
        sink: &'a mut (dyn FnMut(&[u8]) -> io::Result<()> + Send),
    ) -> BoxFuture<'a, Result<io::Result<()>, FetchError>>;

    /// Like [`Self::read`], after a checksum mismatch. Lets the source verify its copy, so that a damaged blob is
    /// reported as missing instead of counting against the node.
    fn reread<'a>(
        &'a self,
        sha256: &'a str,
        sink: &'a mut (dyn FnMut(&[u8]) -> io::Result<()> + Send),
    ) -> BoxFuture<'a, Result<io::Result<()>, FetchError>> {
        self.read(sha256, sink)
    }
}

/// Handle to a cached blob, which prevents its eviction.
#[derive(Debug)]
pub struct Blob {
    path: PathBuf,
}

impl Blob {
    pub fn path(&self) -> &Path {
        &self.path
    }
}

type FetchLock = Arc<tokio::sync::Mutex<()>>;

#[derive(Debug, Default)]
struct CacheState {
    /// One lock per blob being fetched, keyed by SHA-256, so that concurrent requests share a download.
    fetching: HashMap<String, FetchLock>,
    /// Blobs that are in use through a [`Blob`] handle, and so must not be evicted.
    pinned: HashMap<String, Weak<Blob>>,
    /// Sizes in bytes of the blobs verified by this process.
    verified: HashMap<String, u64>,
}

/// The node's cache of downloaded blobs: a folder of files named by their SHA-256.
#[derive(Debug)]
pub struct BlobCache {
    folder: PathBuf,
    limit_bytes: u64,
    source: Arc<dyn BlobSource>,
    state: Mutex<CacheState>,
}

impl BlobCache {
    /// Opens the cache; leftovers of an interrupted fetch are removed.
    pub fn open(
        folder: PathBuf,
        limit_bytes: u64,
        source: Arc<dyn BlobSource>,
    ) -> io::Result<Self> {
        fs::create_dir_all(&folder)?;
        for entry in fs::read_dir(&folder)?.flatten() {
            if !is_sha256(&entry.file_name().to_string_lossy()) {
                fs::remove_file(entry.path())?;
            }
        }
        Ok(Self {
            folder,
            limit_bytes,
            source,
            state: Mutex::new(CacheState::default()),
        })
    }

    /// Returns the blob, downloading it on a cache miss.
    pub async fn fetch(&self, sha256: &str) -> Result<Arc<Blob>, LaunchFailure> {
        if !is_sha256(sha256) {
            return Err(LaunchFailure::user(format!(
                "invalid hash {sha256:?}: expected a lower-case SHA-256"
            )));
        }
        if let Some(blob) = self.cached(sha256) {
            return Ok(blob);
        }
        let fetch_lock = {
            let mut state = self.lock();
            Arc::clone(state.fetching.entry(sha256.to_owned()).or_default())
        };
        let _guard = fetch_lock.lock().await;
        if let Some(blob) = self.cached(sha256) {
            return Ok(blob);
        }
        let outcome = match self.is_intact(sha256).await {
            true => Ok(()),
            false => self.download(sha256).await,
        };
        {
            let mut state = self.lock();
            if outcome.is_ok()
                && let Ok(metadata) = fs::metadata(self.folder.join(sha256))
            {
                state.verified.insert(sha256.to_owned(), metadata.len());
            }
            // Keep the lock while it has waiters: a second lock would allow concurrent writes to the file.
            if Arc::strong_count(&fetch_lock) <= 2 {
                state.fetching.remove(sha256);
            }
        }
        outcome?;
        let blob = self.cached(sha256).ok_or_else(|| {
            LaunchFailure::node(format!(
                "file {sha256} was evicted from the node's cache while being fetched"
            ))
        })?;
        self.evict();
        Ok(blob)
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, CacheState> {
        self.state
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    fn cached(&self, sha256: &str) -> Option<Arc<Blob>> {
        let mut state = self.lock();
        if let Some(blob) = state.pinned.get(sha256).and_then(Weak::upgrade) {
            return Some(blob);
        }
        let path = self.folder.join(sha256);
        // Open the file to check its size and update its mtime, which LRU eviction reads as the time of last use.
        let file = fs::File::open(&path).ok()?;
        if state.verified.get(sha256) != Some(&file.metadata().ok()?.len()) {
            return None;
        }
        let _ = file.set_modified(SystemTime::now());
        let blob = Arc::new(Blob { path });
        state
            .pinned
            .insert(sha256.to_owned(), Arc::downgrade(&blob));
        Some(blob)
    }

    async fn is_intact(&self, sha256: &str) -> bool {
        let path = self.folder.join(sha256);
        let read = match fs::File::open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return false,
            Err(error) => Err(error),
            Ok(file) => has_hash(file, sha256).await,
        };
        let reason = match read {
            Ok(true) => return true,
            Ok(false) => "checksum mismatch".to_owned(),
            Err(error) => error.to_string(),
        };
        tracing::error!(path = %path.display(), reason, "cached blob is corrupt; fetching it again");
        false
    }

    async fn download(&self, sha256: &str) -> Result<(), LaunchFailure> {
        let temporary = self.folder.join(format!("{sha256}.part"));
        let storage = |error: io::Error| storage_failure(&temporary, &error);
        let mut is_retry = false;
        let (file, actual, outcome) = loop {
            let mut file = fs::File::create(&temporary).map_err(storage)?;
            let mut hasher = Sha256::new();
            let mut sink = |chunk: &[u8]| {
                hasher.update(chunk);
                file.write_all(chunk)
            };
            let outcome = match is_retry {
                false => self.source.read(sha256, &mut sink).await,
                true => self.source.reread(sha256, &mut sink).await,
            };
            let actual = hex::encode(hasher.finalize());
            if is_retry || actual == sha256 || !matches!(outcome, Ok(Ok(()))) {
                break (file, actual, outcome);
            }
            is_retry = true;
        };
        let failure = match outcome {
            Ok(Ok(())) => {
                if actual == sha256 {
                    let _crash_point = agent_host::crash_points::around("persist", "a blob");
                    // Sync before renaming, so that the content matches the hash in the file name even after a power
                    // loss.
                    file.sync_all().map_err(storage)?;
                    return fs::rename(&temporary, self.folder.join(sha256)).map_err(storage);
                }
                LaunchFailure::node(format!(
                    "checksum mismatch: expected {sha256}, got {actual}"
                ))
            }
            Ok(Err(error)) => storage(error),
            Err(FetchError::Missing(hash)) => LaunchFailure::user(format!(
                "{hash} is not in the file store; resubmit the run to upload the file"
            )),
            Err(error) => LaunchFailure::node(format!("failed to fetch {sha256}: {error}")),
        };
        let _ = fs::remove_file(&temporary);
        Err(failure)
    }

    /// Deletes blobs that are not in use, least recently used first, until the cache fits in `limit_bytes`.
    fn evict(&self) {
        let mut state = self.lock();
        state.pinned.retain(|_, pinned| pinned.strong_count() > 0);
        let Ok(entries) = fs::read_dir(&self.folder) else {
            return;
        };
        let mut files: Vec<(SystemTime, u64, String)> = entries
            .flatten()
            .filter_map(|entry| {
                let metadata = entry.metadata().ok()?;
                let name = entry.file_name().into_string().ok()?;
                is_sha256(&name).then_some((metadata.modified().ok()?, metadata.len(), name))
            })
            .collect();
        let mut total: u64 = files.iter().map(|(_, size, _)| size).sum();
        files.sort();
        for (_, size, name) in files {
            if total <= self.limit_bytes {
                break;
            }
            if !state.pinned.contains_key(&name) && fs::remove_file(self.folder.join(&name)).is_ok()
            {
                state.verified.remove(&name);
                total -= size;
            }
        }
    }
}

/// Whether the bytes of a file have this SHA-256.
pub async fn has_hash(mut file: fs::File, sha256: &str) -> io::Result<bool> {
    file.rewind()?;
    let (hash, _) = tree::blocking(move || tree::copy_hashed(file, io::sink())).await?;
    Ok(hash == sha256)
}

/// Derives a short ID from the agent's folder, to distinguish agents on one machine.
pub fn agent_id(agent: &Path) -> String {
    let folder = agent.canonicalize().unwrap_or_else(|_| agent.to_owned());
    hex::encode(&Sha256::digest(folder.as_os_str().as_encoded_bytes())[..4])
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering};

    #[derive(Debug, Default)]
    struct CountingSource(AtomicUsize);

    impl BlobSource for CountingSource {
        fn read<'a>(
            &'a self,
            _sha256: &'a str,
            sink: &'a mut (dyn FnMut(&[u8]) -> io::Result<()> + Send),
        ) -> BoxFuture<'a, Result<io::Result<()>, FetchError>> {
            self.0.fetch_add(1, Ordering::SeqCst);
            Box::pin(async move { Ok(sink(b"weights")) })
        }
    }

    #[tokio::test]
    async fn corrupt_blob_is_fetched_again() {
        let folder = tempfile::tempdir().unwrap();
        let name = hex::encode(Sha256::digest(b"weights"));
        let store = Arc::new(CountingSource::default());
        let open = || BlobCache::open(folder.path().to_owned(), 1 << 20, store.clone()).unwrap();
        let read = async |cache: &BlobCache| {
            let blob = cache.fetch(&name).await.unwrap();
            fs::read(blob.path()).unwrap()
        };
        let fetch_count = || store.0.load(Ordering::SeqCst);
        assert_eq!(read(&open()).await, b"weights");
        assert_eq!(read(&open()).await, b"weights");
        assert_eq!(fetch_count(), 1, "the cache should survive a restart");
        for (damage, restarts) in [("weightS", 1), ("", 1), ("weig", 0), ("", 0)] {
            let cache = open();
            assert_eq!(read(&cache).await, b"weights");
            let before = fetch_count();
            fs::write(folder.path().join(&name), damage).unwrap();
            let next = if restarts == 0 { cache } else { open() };
            assert_eq!(read(&next).await, b"weights", "{damage:?}");
            assert_eq!(fetch_count(), before + 1, "{damage:?}");
        }
    }
}
