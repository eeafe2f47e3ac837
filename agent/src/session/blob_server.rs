//! The gRPC requests behind the agent's resumable transfers.

use super::CoordinatorChannel;
use futures::{StreamExt as _, TryStreamExt as _};
use platform_proto::http::{BlobLocation, UploadStatus};
use platform_proto::{BLOB_OFFSET_HEADER, STORE_OUTAGE_HEADER, agent as wire};
use platform_transport::transfer::{BlobServer, BlobStream, TransferFailure};
use std::time::Duration;
use tonic::{Code, Status};

const OUTAGE_RETRY_DELAY: Duration = Duration::from_secs(3);

pub(super) struct GrpcBlobServer<'a>(pub &'a CoordinatorChannel);

fn describe(status: &Status) -> String {
    format!("{:?}: {}", status.code(), status.message())
}

impl GrpcBlobServer<'_> {
    fn classify(&self, status: Status) -> TransferFailure<Status> {
        self.0.fail_over_if_unavailable(&status);
        match status.code() {
            Code::NotFound
            | Code::FailedPrecondition
            | Code::InvalidArgument
            | Code::OutOfRange => TransferFailure::Rejected(status),
            _ => TransferFailure::Unavailable(describe(&status)),
        }
    }
}

impl BlobServer for GrpcBlobServer<'_> {
    type Rejection = Status;

    async fn advance_upload(
        &self,
        sha256: &str,
        size_bytes: u64,
    ) -> Result<UploadStatus, TransferFailure<Status>> {
        let request = wire::UploadBlobRequest {
            sha256: sha256.to_owned(),
            size_bytes,
        };
        match self.0.client().upload_blob(request).await {
            Ok(response) => serde_json::from_str(&response.into_inner().status_json)
                .map_err(|error| TransferFailure::Unavailable(error.to_string())),
            // Rejected parts may be left from an earlier attempt. A plain upload shows whether the file itself is wrong.
            Err(status) if matches!(status.code(), Code::Unimplemented | Code::InvalidArgument) => {
                Ok(UploadStatus::default())
            }
            Err(status) => Err(self.classify(status)),
        }
    }

    async fn locate(&self, sha256: &str) -> Result<BlobLocation, TransferFailure<Status>> {
        let request = wire::LocateBlobRequest {
            sha256: sha256.to_owned(),
        };
        match self
            .0
            .client()
            .locate_blob(request)
            .await
            .map(tonic::Response::into_inner)
        {
            Ok(wire::LocateBlobResponse { url, size_bytes }) => {
                Ok(BlobLocation { url, size_bytes })
            }
            Err(status) if status.code() == Code::Unimplemented => Ok(BlobLocation::default()),
            Err(status) => Err(self.classify(status)),
        }
    }

    async fn read_from(
        &self,
        sha256: &str,
        offset: u64,
    ) -> Result<BlobStream, TransferFailure<Status>> {
        let response = loop {
            let request = wire::GetBlobRequest {
                sha256: sha256.to_owned(),
                offset,
            };
            match self.0.client().get_blob(request).await {
                Ok(response) => break response,
                // Wait for as long as the store is down. Another node would fail too, and so would every queued run.
                Err(status) if status.metadata().contains_key(STORE_OUTAGE_HEADER) => {
                    tracing::warn!(
                        sha256,
                        cause = status.message(),
                        "waiting for the file store"
                    );
                    tokio::time::sleep(OUTAGE_RETRY_DELAY).await;
                }
                Err(status) => return Err(self.classify(status)),
            }
        };
        let offset = if response.metadata().contains_key(BLOB_OFFSET_HEADER) {
            offset
        } else {
            0
        };
        let chunks = response
            .into_inner()
            .map_ok(|chunk| chunk.content)
            .map_err(|status| describe(&status))
            .boxed();
        Ok(BlobStream { offset, chunks })
    }

    fn warn(&self, message: &str) {
        tracing::warn!("{message}");
    }
}
