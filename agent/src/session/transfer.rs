//! Blobs and journals, on a connection of their own: a large upload never delays a heartbeat.

use super::convert::key_to_wire;
use super::{CoordinatorChannel, connect};
use crate::config::{AgentConfig, AgentError};
use crate::serving::listener::CredentialVerifier;
use agent_core::Key;
use agent_host::tree::blocking;
use agent_journal::Appended;
use agent_runtime::attempt::secrets::SecretSource;
use agent_runtime::attempt::{LaunchFailure, journal};
use agent_runtime::cache::blobs::{BlobSource, FetchError, has_hash};
use futures::future::BoxFuture;
use platform_proto::agent as wire;
use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read as _};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tonic::Code;

const CHUNK_BYTES: usize = 1 << 20;
/// A run that starts while coordinators choose a leader waits for them: that is no fault of its node.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Why the coordinator did not take something.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TransferError {
    /// Try again later.
    #[error("{0}")]
    Unavailable(String),
    /// The coordinator knows no such attempt, as after it was restored from an older backup.
    #[error("unknown attempt: {0}")]
    UnknownAttempt(String),
    /// It can never be taken, however often it is sent.
    #[error("{0}")]
    Rejected(String),
    /// A file does not have the hash that it was sent under. One that is never written again never will;
    /// one that may grow only has to be hashed anew.
    #[error("{0}")]
    HashMismatch(String),
    /// The store holds the writer's records up to `watermark`: start over behind it.
    #[error("{reason}")]
    Conflict {
        /// In the store's words.
        reason: String,
        /// Highest sequence it holds.
        watermark: u64,
    },
    /// Our own disk.
    #[error("{0}")]
    Disk(#[from] io::Error),
}

fn classify_status(status: &tonic::Status) -> TransferError {
    let text = format!("{:?}: {}", status.code(), status.message());
    match status.code() {
        Code::FailedPrecondition => TransferError::UnknownAttempt(text),
        Code::Aborted => TransferError::Conflict {
            reason: text,
            watermark: status
                .metadata()
                .get("watermark")
                .and_then(|value| value.to_str().ok()?.parse().ok())
                .unwrap_or(0),
        },
        // What was sent is itself wrong, or too long for any call.
        Code::InvalidArgument | Code::OutOfRange => TransferError::Rejected(text),
        // Also a token that is refused: an operator may mend that.
        _ => TransferError::Unavailable(text),
    }
}

/// The bulk side of the coordinator.
#[derive(Debug, Clone)]
pub(crate) struct TransferClient {
    channel: CoordinatorChannel,
}

impl TransferClient {
    pub(crate) fn new(config: &AgentConfig) -> Result<Self, AgentError> {
        Ok(Self {
            channel: connect(config)?,
        })
    }

    pub(crate) async fn append(
        &self,
        key: Key,
        epoch: u64,
        tracked_run: String,
        writer: String,
        lines: Vec<u8>,
    ) -> Result<Appended, TransferError> {
        let _crash_point = agent_host::crash_points::around("send", "journal");
        let request = wire::AppendJournalRequest {
            key: Some(key_to_wire(key)),
            epoch,
            writer,
            lines,
            tracked_run,
            sent_us: agent_host::clock::now().wall_us,
        };
        let response = self.channel.client().append_journal(request).await;
        let response = response
            .inspect_err(|status| self.channel.fail_over_if_unavailable(status))
            .map_err(|status| classify_status(&status))?
            .into_inner();
        Ok(Appended {
            watermark: response.watermark,
            results: response.results,
        })
    }

    /// Sends one record of the agent's own. Sending it again changes nothing.
    pub(crate) async fn record(
        &self,
        key: Key,
        epoch: u64,
        record: serde_json::Value,
    ) -> Result<(), TransferError> {
        let line = journal::first_line(record);
        if line.len() > platform_spec::journal::MAX_RECORD_BYTES - 1024 {
            return Err(TransferError::Rejected(
                "the list of files is too long".to_owned(),
            ));
        }
        let (run, writer) = (format!("run-{}", key.run), journal::writer(&line, key));
        let mut appended = self
            .append(key, epoch, run, writer, line.into_bytes())
            .await?;
        // These records have a result only if they are rejected.
        appended
            .results
            .pop()
            .map_or(Ok(()), |error| Err(TransferError::Rejected(error)))
    }

    /// The blob with a member's restore plan. `Unavailable` says what it has to wait for.
    pub(crate) async fn restore_plan(&self, key: Key, epoch: u64) -> Result<String, TransferError> {
        let request = wire::GetRestorePlanRequest {
            key: Some(key_to_wire(key)),
            epoch,
        };
        let response = self.channel.client().get_restore_plan(request).await;
        match response
            .inspect_err(|status| self.channel.fail_over_if_unavailable(status))
            .map(tonic::Response::into_inner)
        {
            Ok(response) if response.uploading_node.is_empty() => Ok(response.plan_sha256),
            Ok(response) => Err(TransferError::Unavailable(format!(
                "{} is still uploading",
                response.uploading_node
            ))),
            Err(status) if status.code() == Code::NotFound => {
                Err(TransferError::Rejected(status.message().to_owned()))
            }
            Err(_) => Err(TransferError::Unavailable(
                "the coordinator or its database is unavailable".to_owned(),
            )),
        }
    }

    pub(crate) async fn put(&self, sha256: String, file: File) -> Result<(), TransferError> {
        let _crash_point = agent_host::crash_points::around("send", "blob");
        let file_to_verify = file.try_clone()?;
        let file = Arc::new(file);
        let expected_sha256 = sha256.clone();
        // One chunk ahead is enough to keep the line busy.
        let (chunks, stream) = tokio::sync::mpsc::channel(2);
        let read = async move {
            let mut sha256 = Some(sha256);
            loop {
                let file = Arc::clone(&file);
                let content = blocking(move || {
                    let mut content = Vec::with_capacity(CHUNK_BYTES);
                    file.take(CHUNK_BYTES as u64).read_to_end(&mut content)?;
                    Ok(content)
                })
                .await?;
                // The hash goes first, also of a file without bytes.
                if content.is_empty() && sha256.is_none() {
                    return Ok::<(), io::Error>(());
                }
                let chunk = wire::PutBlobChunk {
                    sha256: sha256.take().unwrap_or_default(),
                    content: content.into(),
                };
                if chunks.send(chunk).await.is_err() {
                    return Ok(());
                }
            }
        };
        let mut client = self.channel.client();
        let send = client.put_blob(tokio_stream::wrappers::ReceiverStream::new(stream));
        let (read, sent) = tokio::join!(read, send);
        read?;
        match sent {
            Ok(_) => Ok(()),
            Err(status) => {
                self.channel.fail_over_if_unavailable(&status);
                let error = classify_status(&status);
                if status.code() != Code::InvalidArgument {
                    return Err(match error {
                        TransferError::Rejected(reason) => TransferError::Rejected(reason),
                        other => TransferError::Unavailable(other.to_string()),
                    });
                }
                // Right on the disk, so it was damaged on its way: try again.
                Err(if has_hash(file_to_verify, &expected_sha256).await? {
                    TransferError::Unavailable(error.to_string())
                } else {
                    TransferError::HashMismatch(error.to_string())
                })
            }
        }
    }
}

/// Waits a moment and says yes, where another coordinator may answer and none has been silent for too long since `asked`:
/// the first question, or the last word.
async fn wait_for_retry(status: &tonic::Status, last_progress: Instant) -> bool {
    let is_final = matches!(
        status.code(),
        Code::NotFound | Code::FailedPrecondition | Code::InvalidArgument
    );
    if is_final || last_progress.elapsed() >= RETRY_TIMEOUT {
        return false;
    }
    tokio::time::sleep(RETRY_DELAY).await;
    true
}

impl TransferClient {
    /// Gives the sink what it lacks of a blob after the first `sunk` bytes.
    async fn resume_download(
        &self,
        sha256: &str,
        written: &mut usize,
        sink: &mut (dyn FnMut(&[u8]) -> io::Result<()> + Send),
    ) -> Result<io::Result<()>, tonic::Status> {
        let _crash_point = agent_host::crash_points::around("ask for", "a blob");
        let request = wire::GetBlobRequest {
            sha256: sha256.to_owned(),
        };
        let response = self.channel.client().get_blob(request).await;
        let mut stream = response
            .inspect_err(|status| self.channel.fail_over_if_unavailable(status))?
            .into_inner();
        let mut skip = *written;
        while let Some(chunk) = stream.message().await? {
            let skipped = skip.min(chunk.content.len());
            skip -= skipped;
            let fresh = &chunk.content[skipped..];
            if let Err(error) = sink(fresh) {
                return Ok(Err(error));
            }
            *written += fresh.len();
        }
        Ok(Ok(()))
    }
}

impl CredentialVerifier for TransferClient {
    fn is_valid<'a>(&'a self, credential: &'a str) -> BoxFuture<'a, Option<bool>> {
        Box::pin(async move {
            let credential = credential.to_owned();
            let request = wire::KnowsGatewayRequest { credential };
            let response = self.channel.client().knows_gateway(request).await;
            let response =
                response.inspect_err(|status| self.channel.fail_over_if_unavailable(status));
            Some(response.ok()?.into_inner().known)
        })
    }
}

impl SecretSource for TransferClient {
    fn secrets(
        &self,
        key: Key,
        epoch: u64,
    ) -> BoxFuture<'_, Result<HashMap<String, Vec<u8>>, LaunchFailure>> {
        Box::pin(async move {
            let _crash_point = agent_host::crash_points::around("ask for", "secrets");
            let request = wire::GetSecretsRequest {
                key: Some(key_to_wire(key)),
                epoch,
            };
            let last_progress = Instant::now();
            let response = loop {
                let response = self.channel.client().get_secrets(request).await;
                // Whoever dies in the midst of an answer leaves a connection that broke, and no word.
                match response.inspect_err(|status| self.channel.fail_over_if_unavailable(status)) {
                    Err(status) if wait_for_retry(&status, last_progress).await => {}
                    response => break response,
                }
            };
            response
                .map(|response| response.into_inner().values)
                .map_err(|status| match status.code() {
                    Code::NotFound => LaunchFailure::user(status.message()),
                    _ => LaunchFailure::node(format!(
                        "failed to fetch secrets: {:?}: {}",
                        status.code(),
                        status.message()
                    )),
                })
        })
    }
}

impl BlobSource for TransferClient {
    fn read<'a>(
        &'a self,
        sha256: &'a str,
        sink: &'a mut (dyn FnMut(&[u8]) -> io::Result<()> + Send),
    ) -> BoxFuture<'a, Result<io::Result<()>, FetchError>> {
        Box::pin(async move {
            let failed = |status: tonic::Status| match status.code() {
                Code::NotFound => FetchError::Missing(sha256.to_owned()),
                _ => FetchError::Unavailable(format!(
                    "cannot be fetched: {:?}: {}",
                    status.code(),
                    status.message()
                )),
            };
            // Whoever dies in the midst of a blob leaves its rest to the next: they all have the same bytes.
            let (mut written, mut last_progress) = (0, Instant::now());
            loop {
                let before = written;
                let status = match self.resume_download(sha256, &mut written, sink).await {
                    Ok(outcome) => return Ok(outcome),
                    Err(status) => status,
                };
                if written > before {
                    last_progress = Instant::now();
                }
                if !wait_for_retry(&status, last_progress).await {
                    return Err(failed(status));
                }
            }
        })
    }
}
