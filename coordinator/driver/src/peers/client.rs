//! To the other coordinators: a queue and a task for each.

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
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

/// Messages waiting for one peer. Raft has at most 256 appends under way to each; what does not fit is
/// lost, and said again.
const MAX_QUEUED_MESSAGES: usize = 1024;
/// Batches on their way into the connection.
const MAX_BATCHES_IN_FLIGHT: usize = 16;
/// Messages that go together have at most so much, unless one alone has more. What is on its way beside them, a vote or a
/// heartbeat, waits for no longer than that takes.
const MAX_BATCH_BYTES: usize = 4 * 1024 * 1024;
/// Between two tries to reach a peer. An election takes five to ten times as long.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// An election without a timeout takes two writes and two messages.
const ELECTION_STAGGER: Duration = Duration::from_millis(60);
/// A machine refuses a connection as fast as it answers at all.
const PROBE_TIMEOUT: Duration = Duration::from_millis(250);
/// A peer that does not answer a ping within this is connected to anew.
const KEEP_ALIVE: Duration = Duration::from_secs(2);

/// Everybody to whom this coordinator may speak.
#[derive(Clone)]
pub struct Peers {
    shared: Arc<Shared>,
}

struct Shared {
    own_id: u64,
    runtime: Handle,
    connector: Connector,
    /// Of this member: here lie the snapshots that are sent.
    directory: PathBuf,
    /// Known from joining, before the state says more.
    seed_addresses: BTreeMap<u64, String>,
    driver: OnceLock<DriverHandle>,
}

impl Peers {
    /// Nobody is spoken to before [`Peers::begin`].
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
                driver: OnceLock::new(),
            }),
        }
    }

    /// The driver whose messages these are, and who is told what became of them.
    pub fn attach(&self, driver: DriverHandle) {
        let _ = self.shared.driver.set(driver);
    }

    /// Every other coordinator, by id.
    pub fn peer_ids(&self) -> Vec<u64> {
        let known = self.shared.driver.get().map(|driver| {
            driver.read(|state| {
                let ids = state.cluster().coordinators.keys().copied();
                ids.filter(|id| *id != self.shared.own_id).collect()
            })
        });
        known.unwrap_or_default()
    }

    /// Speaks to one of them.
    ///
    /// # Errors
    ///
    /// Its address is not known.
    pub fn client(&self, peer: u64) -> Result<PeerServiceClient<Channel>, Status> {
        self.shared.client(peer)
    }

    /// What the driver sends by. It never waits.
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
    /// Where a peer is reached, as the state says it now.
    fn address(&self, peer: u64) -> Option<String> {
        let known = self.driver.get().and_then(|driver| {
            driver.read(|state| {
                let coordinators = &state.cluster().coordinators;
                coordinators.get(&peer).map(|one| one.address.clone())
            })
        });
        known.or_else(|| self.seed_addresses.get(&peer).cloned())
    }

    /// Whether a peer's process has ended: then its machine refuses connections, which says so at once.
    async fn probe(&self, peer: u64, driver: &DriverHandle) {
        let Some(address) = self.address(peer) else {
            return;
        };
        // One after the other, or two followers would split the votes.
        let position = driver.read(|state| {
            let coordinators = state.cluster().coordinators.keys();
            coordinators
                .filter(|id| **id < self.own_id && **id != peer)
                .count()
        });
        let delay = ELECTION_STAGGER * u32::try_from(position).unwrap_or(u32::MAX);
        tokio::time::sleep(delay).await;
        // A machine that says nothing may only be cut off, and is spoken to again soon.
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

/// Sends what waits for a peer, over one stream for as long as it holds.
async fn send_loop(shared: Arc<Shared>, peer: u64, mut receiver: mpsc::Receiver<Message>) {
    let mut has_warned = false;
    loop {
        match run_stream(&shared, peer, &mut receiver).await {
            Ok(()) => return,
            Err(status) => {
                // Once for each outage, or a night of it fills the log.
                if !std::mem::replace(&mut has_warned, true) {
                    tracing::warn!(peer, code = ?status.code(), message = status.message(), "failed to reach peer coordinator");
                }
            }
        }
        if let Some(driver) = shared.driver.get() {
            driver.report_unreachable(peer);
            shared.probe(peer, driver).await;
        }
        tokio::time::sleep(RETRY_DELAY).await;
        // What has waited meanwhile is old news to raft, and would only delay what is new.
        while receiver.try_recv().is_ok() {}
    }
}

/// Ends well when the driver has gone.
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

/// Messages in their order, in batches that the receiver takes. To a peer that is far behind raft has up to 256 appends
/// of a megabyte under way; as one batch they would break the stream, and each new one again.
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

/// Sends the file of a snapshot, and tells raft what became of it.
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
            // Raft offers it again at once.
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
    // Reading a file waits for the disk; the channel keeps it at the receiver's pace.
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
                // Each has a tag and a length in front.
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
