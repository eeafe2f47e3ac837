//! The gRPC service that authenticates other coordinators and passes their messages to the driver.

use super::inventory;
use super::protocol::{BLOB_SIZE_HEADER, MAX_MESSAGE_BYTES};
use super::sweep::sweep_disk;
use crate::DriverHandle;
use crate::caller::Caller;
use crate::storage::{Disk, IncomingSnapshot, ReceivedSnapshot, StoreError};
use axum::extract::ConnectInfo;
use bytes::Bytes;
use coordinator_core::cluster::CredentialHolder;
use coordinator_tracking::{BlobError, BlobStore};
use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use platform_proto::peer::peer_service_server::{PeerService, PeerServiceServer};
use platform_proto::peer::{
    BlobList, BlobName, BlobPart, BlobStored, BlobsSwept, ListBlobsRequest, MessageBatch,
    MessagesEnded, SnapshotChunk, SnapshotReceived, SweepBlobsRequest,
};
use platform_transport::{Party, Subject};
use protobuf::Message as _;
use raft::eraftpb::{Message, MessageType};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tonic::{Request, Response, Status, Streaming};

/// How often an open stream is re-authorized, so that a removed coordinator cannot keep sending.
const AUTH_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The gRPC service for requests from other coordinators.
pub struct PeerServer {
    driver: DriverHandle,
    blobs: BlobStore,
    directory: PathBuf,
    disk: Arc<dyn Disk>,
}

impl PeerServer {
    /// Creates the service for a driver, its data folder and the local blob store.
    pub fn service(
        driver: DriverHandle,
        blobs: BlobStore,
        directory: PathBuf,
        disk: Arc<dyn Disk>,
    ) -> PeerServiceServer<Self> {
        PeerServiceServer::new(Self {
            driver,
            blobs,
            directory,
            disk,
        })
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    /// Returns the caller's coordinator id and credential id.
    fn authenticate<T>(&self, request: &Request<T>) -> Result<(u64, String), Status> {
        let caller = request.extensions().get::<ConnectInfo<Caller>>();
        let subject = caller.and_then(|ConnectInfo(caller)| caller.subject.as_deref());
        let Some(Subject {
            party: Party::Coordinator(id),
            credential,
        }) = subject
        else {
            return Err(Status::unauthenticated(
                "a coordinator certificate is required",
            ));
        };
        self.check_membership(*id, credential)?;
        Ok((*id, credential.clone()))
    }

    fn check_membership(&self, id: u64, credential: &str) -> Result<(), Status> {
        let holder = CredentialHolder::Coordinator { id };
        let is_member = self.driver.read(|state| {
            let cluster = state.cluster();
            // A new member has no member list yet, so accept any CA-signed peer. Only the leader contacts it.
            cluster.coordinators.is_empty() || cluster.is_credential_of(credential, &holder)
        });
        if !is_member {
            return Err(Status::permission_denied(format!(
                "coordinator {id} is no longer a member of the cluster"
            )));
        }
        Ok(())
    }
}

fn parse(bytes: &[u8], from: u64) -> Result<Box<Message>, Status> {
    let message = Message::parse_from_bytes(bytes)
        .map_err(|error| Status::invalid_argument(error.to_string()))?;
    if message.from != from {
        return Err(Status::permission_denied(format!(
            "coordinator {from} sent a message that claims to be from coordinator {}",
            message.from
        )));
    }
    Ok(Box::new(message))
}

fn unavailable(error: impl ToString) -> Status {
    Status::unavailable(error.to_string())
}

fn blob_status(error: &BlobError) -> Status {
    match error {
        BlobError::NotFound(_) | BlobError::Damaged { .. } => Status::not_found(error.to_string()),
        BlobError::Name(_) | BlobError::Mismatch { .. } => {
            Status::invalid_argument(error.to_string())
        }
        _ => Status::unavailable(error.to_string()),
    }
}

#[tonic::async_trait]
impl PeerService for PeerServer {
    type GetBlobStream = BoxStream<'static, Result<BlobPart, Status>>;
    type ListBlobsStream = BoxStream<'static, Result<BlobList, Status>>;

    async fn list_blobs(
        &self,
        request: Request<ListBlobsRequest>,
    ) -> Result<Response<Self::ListBlobsStream>, Status> {
        self.authenticate(&request)?;
        let inventory = self
            .blobs
            .inventory()
            .await
            .map_err(|error| blob_status(&error))?;
        let messages = inventory::encode(inventory, self.blobs.space());
        Ok(Response::new(messages.map(Ok).boxed()))
    }

    async fn sweep_blobs(
        &self,
        request: Request<SweepBlobsRequest>,
    ) -> Result<Response<BlobsSwept>, Status> {
        self.authenticate(&request)?;
        let swept = sweep_disk(&self.driver, &self.blobs, request.into_inner().index).await;
        swept.map_err(|error| blob_status(&error))?;
        Ok(Response::new(BlobsSwept {}))
    }

    async fn put_blob(
        &self,
        request: Request<Streaming<BlobPart>>,
    ) -> Result<Response<BlobStored>, Status> {
        self.authenticate(&request)?;
        let mut parts = request.into_inner();
        let first = parts
            .message()
            .await?
            .ok_or_else(|| Status::invalid_argument("empty blob stream"))?;
        let rest = parts.map_ok(|part| Bytes::from(part.content));
        let content = futures::stream::iter([Ok(Bytes::from(first.content))]).chain(rest);
        self.blobs
            .put(&first.sha256, content, u64::MAX)
            .await
            .map_err(|error| blob_status(&error))?;
        Ok(Response::new(BlobStored {}))
    }

    async fn get_blob(
        &self,
        request: Request<BlobName>,
    ) -> Result<Response<Self::GetBlobStream>, Status> {
        self.authenticate(&request)?;
        let sha256 = request.into_inner().sha256;
        let content = self.blobs.get(&sha256).await;
        let parts = content
            .map_err(|error| blob_status(&error))?
            .map_ok(|bytes| BlobPart {
                sha256: String::new(),
                content: bytes.into(),
            })
            .map_err(|error| blob_status(&error));
        let mut response = Response::new(parts.boxed());
        if let Ok(Some(size_bytes)) = self.blobs.size(&sha256).await {
            response
                .metadata_mut()
                .insert(BLOB_SIZE_HEADER, size_bytes.into());
        }
        Ok(response)
    }

    async fn messages(
        &self,
        request: Request<Streaming<MessageBatch>>,
    ) -> Result<Response<MessagesEnded>, Status> {
        let (from, credential) = self.authenticate(&request)?;
        let mut batches = request.into_inner();
        let mut checked_at = Instant::now();
        while let Some(batch) = batches.message().await? {
            if checked_at.elapsed() > AUTH_CHECK_INTERVAL {
                self.check_membership(from, &credential)?;
                checked_at = Instant::now();
            }
            for bytes in &batch.messages {
                self.driver
                    .step(*parse(bytes, from)?)
                    .map_err(unavailable)?;
            }
        }
        Ok(Response::new(MessagesEnded {}))
    }

    async fn snapshot(
        &self,
        request: Request<Streaming<SnapshotChunk>>,
    ) -> Result<Response<SnapshotReceived>, Status> {
        let (from, _) = self.authenticate(&request)?;
        let mut chunks = request.into_inner();
        let first = chunks
            .message()
            .await?
            .ok_or_else(|| Status::invalid_argument("empty snapshot stream"))?;
        let message = parse(&first.message, from)?;
        if message.get_msg_type() != MessageType::MsgSnapshot {
            return Err(Status::invalid_argument("expected a snapshot message"));
        }
        let (directory, disk) = (self.directory.clone(), Arc::clone(&self.disk));
        // The bounded channel slows the sender down to the speed of the disk.
        let (to_disk, mut contents) = tokio::sync::mpsc::channel::<Vec<u8>>(4);
        let writing =
            tokio::task::spawn_blocking(move || -> Result<ReceivedSnapshot, StoreError> {
                let mut incoming = IncomingSnapshot::create(&directory, disk)?;
                while let Some(content) = contents.blocking_recv() {
                    incoming.write(&content)?;
                }
                incoming.finish()
            });
        let mut content = first.content;
        loop {
            if to_disk.send(content).await.is_err() {
                break;
            }
            match chunks.message().await? {
                Some(chunk) => content = chunk.content,
                None => break,
            }
        }
        drop(to_disk);
        let received = writing
            .await
            .map_err(unavailable)?
            .map_err(|error| Status::unavailable(error.to_string()))?;
        self.driver
            .receive_snapshot(message, received)
            .map_err(unavailable)?;
        Ok(Response::new(SnapshotReceived {}))
    }
}
