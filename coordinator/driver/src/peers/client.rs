//! Outbound connections to the other coordinators, with one queue and one task per peer.

use super::protocol::{MAX_MESSAGE_BYTES, SNAPSHOT_CHUNK_BYTES};
use crate::DriverHandle;
use crate::storage::open_snapshot;
use platform_proto::peer::peer_service_client::PeerServiceClient;
use platform_proto::peer::{MessageBatch, SnapshotChunk};
use platform_transport::Connector;
use protobuf::Message as _;
use raft::eraftpb::{Message, MessageType};
use std::collections::{BTreeMap, HashMap};
use std::io::Read as _;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

/// Per-peer queue size. Raft has at most 256 appends in flight per peer, and resends dropped messages.
const MAX_QUEUED_MESSAGES: usize = 1024;
const MAX_BATCHES_IN_FLIGHT: usize = 16;
/// Batch size limit, so that votes and heartbeats never wait long. A single larger message is still sent.
const MAX_BATCH_BYTES: usize = 4 * 1024 * 1024;
/// Delay between connection attempts. The election timeout is five to ten times as long.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Delay between followers starting elections. Long enough for one election: two disk writes and two messages.
const ELECTION_STAGGER: Duration = Duration::from_millis(60);
/// Timeout for checking whether a peer is down. A reachable host refuses a connection within one round trip.
const PROBE_TIMEOUT: Duration = Duration::from_millis(250);
/// Ping interval, and the time after which an unanswered ping causes a reconnect.
const KEEP_ALIVE: Duration = Duration::from_secs(2);
/// Connection failures that are at least this far apart count as separate outages.
const MIN_OUTAGE_GAP: Duration = Duration::from_secs(30);

#[derive(Clone)]
pub struct Peers {
    shared: Arc<Shared>,
}

struct Shared {
    own_id: u64,
    runtime: Handle,
    connector: Connector,
    /// This member's data folder, which contains the snapshots to send.
    directory: PathBuf,
    /// Addresses learned when joining, used until the replicated state has them.
    seed_addresses: BTreeMap<u64, String>,
    /// Addresses that take precedence over the replicated state, which cannot change while a majority has moved.
    moved: Mutex<BTreeMap<u64, String>>,
    driver: OnceLock<DriverHandle>,
}

impl Peers {
    /// Creates the clients. Call [`Peers::attach`] before sending.
    pub fn new(
        own_id: u64,
        connector: Connector,
        directory: PathBuf,
        seed_addresses: BTreeMap<u64, String>,
    ) -> Self {
        Self {
            shared: Arc::new(Shared {
                own_id,
                runtime: Handle::current(),
                connector,
                directory,
                seed_addresses,
                moved: Mutex::default(),
                driver: OnceLock::new(),
            }),
        }
    }

    /// Sets the driver that receives delivery reports.
    pub fn attach(&self, driver: DriverHandle) {
        let _ = self.shared.driver.set(driver);
    }

    /// Overrides the addresses of peers.
    pub fn set_moved(&self, moved: BTreeMap<u64, String>) {
        *self
            .shared
            .moved
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = moved;
    }

    pub fn peer_ids(&self) -> Vec<u64> {
        let known = self.shared.driver.get().map(|driver| {
            driver.read(|state| {
                let ids = state.cluster().coordinators.keys().copied();
                ids.filter(|id| *id != self.shared.own_id).collect()
            })
        });
        known.unwrap_or_default()
    }

    /// Returns a gRPC client for a peer. Fails if the peer's address is unknown.
    pub fn client(&self, peer: u64) -> Result<PeerServiceClient<Channel>, Status> {
        self.shared.client(peer)
    }

    /// Returns the non-blocking send function for the driver.
    pub fn sender(&self) -> Box<dyn FnMut(Vec<Message>) + Send> {
        let shared = Arc::clone(&self.shared);
        let mut queues: HashMap<u64, mpsc::Sender<Message>> = HashMap::new();
        Box::new(move |messages| {
            for message in messages {
                let to = message.to;
                if message.get_msg_type() == MessageType::MsgSnapshot {
                    shared
                        .runtime
                        .spawn(send_snapshot(Arc::clone(&shared), message));
                    continue;
                }
                let queue = queues.entry(to).or_insert_with(|| {
                    let (queue, receiver) = mpsc::channel(MAX_QUEUED_MESSAGES);
                    shared
                        .runtime
                        .spawn(send_loop(Arc::clone(&shared), to, receiver));
                    queue
                });
                if queue.try_send(message).is_err()
                    && let Some(driver) = shared.driver.get()
                {
                    driver.report_unreachable(to);
                }
            }
        })
    }
}

impl Shared {
    fn address(&self, peer: u64) -> Option<String> {
        let known = self.driver.get().and_then(|driver| {
            driver.read(|state| {
                let coordinators = &state.cluster().coordinators;
                coordinators.get(&peer).map(|one| one.address.clone())
            })
        });
        let moved = self.moved.lock().unwrap_or_else(PoisonError::into_inner);
        let known = moved.get(&peer).cloned().or(known);
        known.or_else(|| self.seed_addresses.get(&peer).cloned())
    }

    /// Reports the peer as down if its host refuses connections, which means that the process has exited.
    async fn probe(&self, peer: u64, driver: &DriverHandle) {
        let Some(address) = self.address(peer) else {
            return;
        };
        // Each follower waits a different time, so that they do not start elections together and split the vote.
        let position = driver.read(|state| {
            let coordinators = state.cluster().coordinators.keys();
            coordinators
                .filter(|id| **id < self.own_id && **id != peer)
                .count()
        });
        let delay = ELECTION_STAGGER * u32::try_from(position).unwrap_or(u32::MAX);
        tokio::time::sleep(delay).await;
        // Report the peer as down only if it refuses the connection. A timeout may be a network partition.
        let connecting = tokio::time::timeout(PROBE_TIMEOUT, TcpStream::connect(&address));
        if let Ok(Err(error)) = connecting.await
            && error.kind() == std::io::ErrorKind::ConnectionRefused
        {
            driver.report_peer_down(peer);
        }
    }

    fn client(&self, peer: u64) -> Result<PeerServiceClient<Channel>, Status> {
        let address = self
            .address(peer)
            .ok_or_else(|| Status::not_found(format!("address of coordinator {peer} not found")))?;
        let endpoint = Endpoint::from_shared(format!("https://{address}"))
            .map_err(|error| Status::invalid_argument(error.to_string()))?
            .http2_keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(KEEP_ALIVE)
            .keep_alive_while_idle(true);
        let channel = endpoint.connect_with_connector_lazy(self.connector.clone());
        Ok(PeerServiceClient::new(channel).max_encoding_message_size(MAX_MESSAGE_BYTES))
    }
}

/// Streams queued messages to a peer, reconnecting after errors.
async fn send_loop(shared: Arc<Shared>, peer: u64, mut receiver: mpsc::Receiver<Message>) {
    let mut last_failure: Option<Instant> = None;
    loop {
        match run_stream(&shared, peer, &mut receiver).await {
            Ok(()) => return,
            Err(status) => {
                // Warn once per outage, so that a long outage does not flood the log.
                let previous = last_failure.replace(Instant::now());
                if previous.is_none_or(|time| time.elapsed() >= MIN_OUTAGE_GAP) {
                    tracing::warn!(peer, code = ?status.code(), message = status.message(), "failed to reach peer coordinator");
                }
            }
        }
        if let Some(driver) = shared.driver.get() {
            driver.report_unreachable(peer);
            shared.probe(peer, driver).await;
        }
        tokio::time::sleep(RETRY_DELAY).await;
        // Drop stale messages, which would only delay new ones.
        while receiver.try_recv().is_ok() {}
    }
}

/// Sends messages until the stream fails. Returns `Ok` when the driver has stopped.
async fn run_stream(
    shared: &Shared,
    peer: u64,
    receiver: &mut mpsc::Receiver<Message>,
) -> Result<(), Status> {
    let mut client = shared.client(peer)?;
    let (batches, stream) = mpsc::channel(MAX_BATCHES_IN_FLIGHT);
    let call = client.messages(ReceiverStream::new(stream));
    tokio::pin!(call);
    let mut pending = Vec::new();
    loop {
        tokio::select! {
            ended = &mut call => {
                return Err(ended.err().unwrap_or_else(|| Status::unavailable("peer closed the stream")));
            }
            count = receiver.recv_many(&mut pending, MAX_QUEUED_MESSAGES) => {
                if count == 0 {
                    return Ok(());
                }
                let encoded = pending.drain(..).map(|message| {
                    message
                        .write_to_bytes()
                        .map_err(|error| Status::internal(error.to_string()))
                });
                for batch in into_batches(encoded.collect::<Result<Vec<_>, _>>()?) {
                    tokio::select! {
                        sent = batches.send(batch) => {
                            sent.map_err(|_| Status::unavailable("stream to peer is closed"))?;
                        }
                        ended = &mut call => {
                            return Err(ended.err().unwrap_or_else(|| Status::unavailable("peer closed the stream")));
                        }
                    }
                }
            }
        }
    }
}

/// Splits messages into ordered batches within the receiver's size limit. Raft sends a lagging peer up to 256 appends
/// of 1 MiB, which as a single batch would fail on every retry.
fn into_batches(messages: Vec<Vec<u8>>) -> Vec<MessageBatch> {
    let mut batches: Vec<MessageBatch> = Vec::new();
    let mut bytes = 0;
    for message in messages {
        bytes += message.len();
        match batches.last_mut() {
            Some(batch) if bytes <= MAX_BATCH_BYTES => batch.messages.push(message),
            _ => {
                bytes = message.len();
                batches.push(MessageBatch {
                    messages: vec![message],
                });
            }
        }
    }
    batches
}

/// Sends a snapshot file and reports the result to Raft.
async fn send_snapshot(shared: Arc<Shared>, message: Message) {
    let (peer, index) = (message.to, message.get_snapshot().get_metadata().index);
    let sent = stream_snapshot(&shared, message).await;
    match &sent {
        Ok(()) => tracing::info!(peer, index, "sent snapshot to peer"),
        Err(status) => {
            tracing::warn!(
                peer,
                index,
                message = status.message(),
                "failed to send snapshot to peer"
            );
            // Back off, because Raft retries immediately.
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
    if let Some(driver) = shared.driver.get() {
        driver.report_snapshot(peer, sent.is_ok());
    }
}

async fn stream_snapshot(shared: &Shared, message: Message) -> Result<(), Status> {
    let mut client = shared.client(message.to)?;
    let index = message.get_snapshot().get_metadata().index;
    let mut file = open_snapshot(&shared.directory, index)
        .map_err(|error| Status::not_found(error.to_string()))?;
    let header = message
        .write_to_bytes()
        .map_err(|error| Status::internal(error.to_string()))?;
    let (chunks, stream) = mpsc::channel(MAX_BATCHES_IN_FLIGHT);
    // File reads block, so they run on their own thread. The channel provides backpressure.
    let reading = tokio::task::spawn_blocking(move || -> std::io::Result<()> {
        let mut message = header;
        loop {
            let mut content = vec![0; SNAPSHOT_CHUNK_BYTES];
            let length = file.read(&mut content)?;
            if length == 0 {
                return Ok(());
            }
            content.truncate(length);
            let message = std::mem::take(&mut message);
            if chunks
                .blocking_send(SnapshotChunk { message, content })
                .is_err()
            {
                return Err(std::io::Error::other("snapshot receiver disconnected"));
            }
        }
    });
    client.snapshot(ReceiverStream::new(stream)).await?;
    match reading.await {
        Ok(read) => read.map_err(|error| Status::unavailable(error.to_string())),
        Err(error) => Err(Status::internal(error.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_respect_size_limit_and_preserve_all_messages() {
        const MIB: usize = 1024 * 1024;
        let largest_entry = 5 * MIB;
        for sizes in [
            vec![],
            vec![10; 1000],
            vec![MIB + 100; 256],
            vec![10, largest_entry, 10, largest_entry, largest_entry],
        ] {
            let messages: Vec<Vec<u8>> = (0..)
                .zip(&sizes)
                .map(|(number, size)| vec![number as u8; *size])
                .collect();
            let batches = into_batches(messages.clone());
            for batch in &batches {
                // Add 6 bytes per message for the tag and length that Protobuf puts before it.
                let bytes: usize = batch.messages.iter().map(|one| one.len() + 6).sum();
                assert!(bytes <= MAX_MESSAGE_BYTES);
            }
            assert!(batches.len() <= sizes.iter().sum::<usize>() / MIB + 1);
            let sent: Vec<Vec<u8>> = batches
                .into_iter()
                .flat_map(|batch| batch.messages)
                .collect();
            assert!(sent == messages, "{} messages", messages.len());
        }
    }
}
