//! Replicated blob store. Writes go to a majority of coordinators, and reads fetch missing blobs from peers.
//!
//! Blobs are content-addressed, so copies cannot diverge and need no consensus. In the background, `repair` copies
//! every blob to every coordinator, and `scrub` finds damaged copies.

mod repair;
mod scrub;

pub use repair::Replication;

use bytes::Bytes;
use coordinator_driver::peers::Peers;
use coordinator_driver::peers::protocol::BLOB_SIZE_HEADER;
use coordinator_replica::files::write_quorum;
use coordinator_tracking::{BlobError, BlobStore};
use futures::stream::{BoxStream, FuturesUnordered};
use futures::{Stream, StreamExt as _, TryStreamExt as _};
use platform_proto::peer::peer_service_client::PeerServiceClient;
use platform_proto::peer::{BlobName, BlobPart};
use std::collections::{BTreeMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Status};

/// Maximum chunks buffered while sending a blob to another coordinator.
const PARTS_IN_FLIGHT: usize = 4;

/// Maximum blob hashes remembered in `Blobs::replicated`, which limits that set to about 10 MB.
const MAX_CACHED_HASHES: usize = 100_000;

/// Blob store of a standalone or clustered coordinator.
#[derive(Clone)]
pub struct Blobs {
    local: BlobStore,
    peers: Option<Peers>,
    /// Hashes of blobs known to be stored on a majority of coordinators. Cleared when repair finds missing copies.
    replicated: Arc<Mutex<HashSet<String>>>,
}

type Content = BoxStream<'static, Result<Bytes, BlobError>>;

enum FetchOutcome {
    Stored,
    /// The local disk has no space for the blob, so the blob is read from a peer.
    Remote {
        size_bytes: u64,
        content: Content,
    },
    Missing,
}

fn unavailable(status: &Status) -> BlobError {
    BlobError::Unavailable(format!("another coordinator: {}", status.message()))
}

impl Blobs {
    /// Creates a store that replicates to `peers`, if given.
    pub fn new(local: BlobStore, peers: Option<Peers>) -> Self {
        Self {
            local,
            peers,
            replicated: Arc::default(),
        }
    }

    /// Returns the size of a blob in bytes, or `None` if no coordinator has it.
    pub async fn size(&self, sha256: &str) -> Result<Option<u64>, BlobError> {
        if let Some(size_bytes) = self.local.size(sha256).await? {
            return Ok(Some(size_bytes));
        }
        // Box the large fetch future, so that it does not enlarge the future of every submit request.
        match Box::pin(self.fetch(sha256)).await? {
            FetchOutcome::Remote { size_bytes, .. } => Ok(Some(size_bytes)),
            FetchOutcome::Stored | FetchOutcome::Missing => self.local.size(sha256).await,
        }
    }

    /// Returns whether a majority of coordinators store the blob. Completes any interrupted replication first, because
    /// the caller may discard its own copy afterwards. Fails on a disk error or without a quorum.
    pub async fn exists(&self, sha256: &str) -> Result<bool, BlobError> {
        if self.size(sha256).await?.is_none() {
            return Ok(false);
        }
        Box::pin(self.copy_to_majority(sha256)).await?;
        Ok(true)
    }

    /// Streams a blob, fetching it from a peer if needed. Fails if no coordinator has it.
    pub async fn get(
        &self,
        sha256: &str,
    ) -> Result<BoxStream<'static, Result<Bytes, BlobError>>, BlobError> {
        match self.local.get(sha256).await {
            Err(BlobError::NotFound(_) | BlobError::Damaged { .. }) => {
                match Box::pin(self.fetch(sha256)).await? {
                    FetchOutcome::Remote { content, .. } => Ok(content),
                    FetchOutcome::Stored | FetchOutcome::Missing => self.local.get(sha256).await,
                }
            }
            found => found,
        }
    }

    /// Stores a blob locally and on enough peers for a majority. The other copies finish in the background. Fails on a
    /// hash mismatch, on a full disk, or without a quorum.
    pub async fn put<S, E>(&self, sha256: &str, bytes: S, limit_bytes: u64) -> Result<(), BlobError>
    where
        S: Stream<Item = Result<Bytes, E>>,
        E: std::fmt::Display,
    {
        self.local.put(sha256, bytes, limit_bytes).await?;
        self.copy_to_majority(sha256).await
    }

    /// Like [`Self::put`], but computes the SHA-256. Returns the hash and the size in bytes.
    pub async fn put_unhashed<S, E>(
        &self,
        bytes: S,
        limit_bytes: u64,
    ) -> Result<(String, u64), BlobError>
    where
        S: Stream<Item = Result<Bytes, E>>,
        E: std::fmt::Display,
    {
        let (sha256, size_bytes) = self.local.put_unhashed(bytes, limit_bytes).await?;
        self.copy_to_majority(&sha256).await?;
        Ok((sha256, size_bytes))
    }

    async fn copy_to_majority(&self, sha256: &str) -> Result<(), BlobError> {
        let Some(peers) = &self.peers else {
            return Ok(());
        };
        if self.replicated_hashes().contains(sha256) {
            return Ok(());
        }
        let others = peers.peer_ids();
        let local_copies = usize::from(self.local.exists(sha256).await?);
        let mut needed = write_quorum(others.len() + 1) - local_copies;
        let copies = others.into_iter().map(|peer| {
            let (copier, sha256) = (self.clone(), sha256.to_owned());
            // Copy in a separate task, so that the copy continues after a majority has stored the blob.
            tokio::spawn(async move { copier.copy_to(peer, &sha256).await })
        });
        let mut copies: FuturesUnordered<_> = copies.collect();
        let mut last_error = None;
        while needed > 0 {
            match copies.next().await {
                Some(Ok(Ok(()))) => needed -= 1,
                Some(Ok(Err(status))) => last_error = Some(status),
                Some(Err(error)) => last_error = Some(Status::internal(error.to_string())),
                None => {
                    let status = last_error.unwrap_or_else(|| Status::unavailable("no response"));
                    return Err(unavailable(&status));
                }
            }
        }
        let mut replicated = self.replicated_hashes();
        if replicated.len() >= MAX_CACHED_HASHES {
            replicated.clear();
        }
        replicated.insert(sha256.to_owned());
        Ok(())
    }

    fn replicated_hashes(&self) -> MutexGuard<'_, HashSet<String>> {
        self.replicated
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    async fn copy_to(&self, peer: u64, sha256: &str) -> Result<(), Status> {
        let Some(peers) = &self.peers else {
            return Ok(());
        };
        let mut client = peers.client(peer)?;
        let name = BlobName {
            sha256: sha256.to_owned(),
        };
        match client.get_blob(name).await {
            Err(status) if status.code() == Code::NotFound => {}
            // Only existence matters, so drop the response stream.
            result => return result.map(drop),
        }
        let mut content = self
            .local
            .get(sha256)
            .await
            .map_err(|error| Status::internal(error.to_string()))?;
        // Send the name in its own part, because an empty blob has no content parts.
        let name = BlobPart {
            sha256: sha256.to_owned(),
            content: Vec::new(),
        };
        let (parts, stream) = mpsc::channel(PARTS_IN_FLIGHT);
        let reading = async move {
            if parts.send(name).await.is_err() {
                return;
            }
            // Just stop on a read error: the peer rejects the truncated copy when it checks the hash.
            while let Some(Ok(bytes)) = content.next().await {
                let part = BlobPart {
                    sha256: String::new(),
                    content: bytes.into(),
                };
                if parts.send(part).await.is_err() {
                    return;
                }
            }
        };
        let (stored, ()) = tokio::join!(client.put_blob(ReceiverStream::new(stream)), reading);
        stored.map(drop)
    }

    /// Returns a lazily connecting client for each peer.
    fn clients(&self) -> BTreeMap<u64, PeerServiceClient<Channel>> {
        let Some(peers) = &self.peers else {
            return BTreeMap::new();
        };
        let others = peers.peer_ids().into_iter();
        others
            .filter_map(|peer| Some((peer, peers.client(peer).ok()?)))
            .collect()
    }

    async fn fetch(&self, sha256: &str) -> Result<FetchOutcome, BlobError> {
        self.fetch_from(sha256, self.clients().into_iter().collect())
            .await
    }

    /// Copies a blob from the first source that has it intact.
    async fn fetch_from(
        &self,
        sha256: &str,
        sources: Vec<(u64, PeerServiceClient<Channel>)>,
    ) -> Result<FetchOutcome, BlobError> {
        let mut outcome = Ok(FetchOutcome::Missing);
        for (peer, mut client) in sources {
            let name = BlobName {
                sha256: sha256.to_owned(),
            };
            let response = match client.get_blob(name).await {
                Ok(response) => response,
                Err(status) if status.code() == Code::NotFound => continue,
                Err(status) => {
                    tracing::warn!(
                        peer,
                        message = status.message(),
                        "failed to fetch blob from peer"
                    );
                    continue;
                }
            };
            let header = response.metadata().get(BLOB_SIZE_HEADER);
            let size_bytes: Option<u64> = header.and_then(|size| size.to_str().ok()?.parse().ok());
            let parts = response
                .into_inner()
                .map_ok(|part| Bytes::from(part.content));
            let content = parts.map_err(|status| unavailable(&status)).boxed();
            if let Some(size_bytes) = size_bytes.filter(|size| !self.local.fits(*size)) {
                return Ok(FetchOutcome::Remote {
                    size_bytes,
                    content,
                });
            }
            match self.local.replace(sha256, content).await {
                Ok(()) => return Ok(FetchOutcome::Stored),
                // Try the next peer: this one has stopped, or its copy is damaged.
                Err(error @ (BlobError::Source(_) | BlobError::Mismatch { .. })) => {
                    outcome = Err(BlobError::Unavailable(format!(
                        "failed to copy from coordinator {peer}: {error}"
                    )));
                }
                Err(error) => return Err(error),
            }
        }
        outcome
    }
}
