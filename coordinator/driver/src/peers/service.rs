//! From the other coordinators: what they say goes to the driver, once it is known who speaks.

use super::inventory;
use super::protocol::{BLOB_SIZE_HEADER, LARGEST_MESSAGE_BYTES};
use crate::DriverHandle;
use crate::caller::Caller;
use crate::storage::{Disk, Incoming, Received, StoreError};
use axum::extract::ConnectInfo;
use bytes::Bytes;
use coordinator_core::cluster::Holder;
use coordinator_tracking::{BlobError, BlobStore};
use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use platform_proto::peer::peer_service_server::{PeerService, PeerServiceServer};
use platform_proto::peer::{
    BlobList, BlobName, BlobPart, BlobStored, ListBlobsRequest, MessageBatch, MessagesEnded,
    SnapshotChunk, SnapshotReceived,
};
use platform_transport::{Party, Subject};
use protobuf::Message as _;
use raft::eraftpb::{Message, MessageType};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tonic::{Request, Response, Status, Streaming};

/// A coordinator that was removed is not listened to for longer than this.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// The service.
pub struct PeerMessages {
    driver: DriverHandle,
    blobs: BlobStore,
    directory: PathBuf,
    disk: Arc<dyn Disk>,
}

impl PeerMessages {
    /// For the driver of this folder, and the blobs that lie here.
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
        .max_decoding_message_size(LARGEST_MESSAGE_BYTES)
    }

    /// Who speaks: a coordinator, and the id of its credential.
    fn authenticate<T>(&self, request: &Request<T>) -> Result<(u64, String), Status> {
        let caller = request.extensions().get::<ConnectInfo<Caller>>();
        let subject = caller.and_then(|ConnectInfo(caller)| caller.subject.as_deref());
        let Some(Subject {
            party: Party::Coordinator(id),
            credential,
        }) = subject
        else {
            return Err(Status::unauthenticated(
                "only a coordinator's certificate opens this",
            ));
        };
        self.check(*id, credential)?;
        Ok((*id, credential.clone()))
    }

    /// Whether it still belongs to the cluster.
    fn check(&self, id: u64, credential: &str) -> Result<(), Status> {
        let holder = Holder::Coordinator { id };
        let known = self.driver.read(|state| {
            let cluster = state.cluster();
            // Whoever has just joined has no state yet, and only the leader speaks to it: its
            // certificate is of the authority that it was told of.
            cluster.coordinators.is_empty() || cluster.knows(credential, &holder)
        });
        if !known {
            return Err(Status::permission_denied(format!(
                "coordinator {id} does not belong to the cluster any more"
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
            "coordinator {from} speaks for {}",
            message.from
        )));
    }
    Ok(Box::new(message))
}

fn stopping(error: impl ToString) -> Status {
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
impl PeerService for PeerMessages {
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

    async fn put_blob(
        &self,
        request: Request<Streaming<BlobPart>>,
    ) -> Result<Response<BlobStored>, Status> {
        self.authenticate(&request)?;
        let mut parts = request.into_inner();
        let first = parts
            .message()
            .await?
            .ok_or_else(|| Status::invalid_argument("nothing was sent"))?;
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
        let mut checked = Instant::now();
        while let Some(batch) = batches.message().await? {
            if checked.elapsed() > CHECK_EVERY {
                self.check(from, &credential)?;
                checked = Instant::now();
            }
            for bytes in &batch.messages {
                self.driver.step(*parse(bytes, from)?).map_err(stopping)?;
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
            .ok_or_else(|| Status::invalid_argument("nothing was sent"))?;
        let message = parse(&first.message, from)?;
        if message.get_msg_type() != MessageType::MsgSnapshot {
            return Err(Status::invalid_argument("a snapshot was expected"));
        }
        let (directory, disk) = (self.directory.clone(), Arc::clone(&self.disk));
        // The disk sets the pace: the sender is not read while a chunk is written.
        let (to_disk, mut contents) = tokio::sync::mpsc::channel::<Vec<u8>>(4);
        let writing = tokio::task::spawn_blocking(move || -> Result<Received, StoreError> {
            let mut incoming = Incoming::begin(&directory, disk)?;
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
            .map_err(stopping)?
            .map_err(|error| Status::unavailable(error.to_string()))?;
        self.driver.receive(message, received).map_err(stopping)?;
        Ok(Response::new(SnapshotReceived {}))
    }
}
