//! The handle through which the rest of the process talks to the driver.

use crate::batching::BatchQueue;
use crate::storage::{PastState, ReceivedSnapshot, StoreError};
use coordinator_core::commands::Command;
use coordinator_core::state::{Event, State};
use coordinator_replica::{GroupStatus, InputError, MembershipChange, Role};
use raft::eraftpb::{Message, SnapshotMetadata};
use std::fs::File;
use std::sync::mpsc::Sender;
use std::sync::{Arc, PoisonError, RwLock};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, broadcast, oneshot, watch};

/// The log index and events of an applied command.
#[derive(Debug, Clone)]
pub struct AppliedCommand {
    pub index: u64,
    pub events: Arc<Vec<Event>>,
}

/// Why a command was not acknowledged.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ProposeError {
    /// The disk is nearly full. The command was not applied.
    #[error(
        "unavailable: disk full: {free_bytes} bytes free, at least {floor_bytes} needed; free some space (no \
         data was lost)"
    )]
    DiskFull {
        free_bytes: u64,
        /// Minimum free space required.
        floor_bytes: u64,
    },
    /// This member is not the leader. The command was not applied.
    #[error("unavailable: this member is not the leader")]
    NotLeader {
        /// The current leader, if known.
        leader: Option<u64>,
    },
    /// The command was rejected, permanently or temporarily, before it entered the log.
    #[error("{0}")]
    Rejected(String),
    /// The command was not applied, because an older coordinator would fail to decode it from the log and stop.
    #[error("this command needs feature level {needed}, but the cluster is at a lower level")]
    NotSupported {
        /// Feature level that every coordinator must support.
        needed: u32,
    },
    /// Too many commands are uncommitted. The command was not applied.
    #[error("unavailable: {0}")]
    Overloaded(String),
    /// The command may have been applied. Retry with the same idempotency key.
    #[error("unavailable: the outcome is unknown: {0}; retry with the same idempotency key")]
    Unknown(String),
}

impl From<InputError> for ProposeError {
    fn from(error: InputError) -> Self {
        match error {
            InputError::NotLeader { leader } => Self::NotLeader { leader },
            InputError::Overloaded { .. }
            | InputError::ChangeInProgress
            | InputError::JustElected => Self::Overloaded(error.to_string()),
            other => Self::Rejected(other.to_string()),
        }
    }
}

pub(crate) struct Proposal {
    pub(crate) actor: String,
    pub(crate) idempotency_key: Option<String>,
    pub(crate) command: Command,
    pub(crate) waiter: Waiter,
}

/// A caller waiting for a log entry to be applied.
pub(crate) struct Waiter {
    pub(crate) reply: oneshot::Sender<Result<AppliedCommand, ProposeError>>,
    // Held until the proposal completes, even if the caller is cancelled, to bound the proposals in flight.
    _permit: OwnedSemaphorePermit,
}

/// An event that wakes the driver loop.
pub(crate) enum Wakeup {
    ProposalsQueued,
    Read(oneshot::Sender<Result<u64, ProposeError>>),
    Message(Box<Message>),
    SnapshotReceived {
        message: Box<Message>,
        received: ReceivedSnapshot,
    },
    SnapshotSent {
        to: u64,
        arrived: bool,
    },
    Unreachable(u64),
    PeerDown(u64),
    ChangeMembership {
        change: MembershipChange,
        waiter: Waiter,
    },
    TransferLeader(u64),
    Status(oneshot::Sender<GroupStatus>),
    /// A request for a snapshot file of the current state.
    Snapshot(oneshot::Sender<Result<File, StoreError>>),
    StateAt {
        index: u64,
        reply: oneshot::Sender<Result<PastState, StoreError>>,
    },
    SnapshotSaved {
        metadata: SnapshotMetadata,
        result: Result<u64, StoreError>,
    },
    Stop,
}

/// A handle for reading the state and proposing commands. Cheap to clone.
#[derive(Clone)]
pub struct DriverHandle {
    pub(crate) wakeups: Sender<Wakeup>,
    pub(crate) batcher: Arc<BatchQueue<Proposal>>,
    pub(crate) permits: Arc<Semaphore>,
    pub(crate) state: Arc<RwLock<State>>,
    pub(crate) applied: watch::Receiver<u64>,
    pub(crate) role: watch::Receiver<Role>,
    pub(crate) leader_term: watch::Receiver<Option<u64>>,
    pub(crate) events: broadcast::WeakSender<AppliedCommand>,
}

impl DriverHandle {
    /// Reconstructs the state at an applied log index without blocking the driver. Storage errors can be retried.
    pub async fn state_at(&self, index: u64) -> Result<PastState, ProposeError> {
        let (reply, response) = oneshot::channel();
        self.wakeups
            .send(Wakeup::StateAt { index, reply })
            .map_err(|_| stopped())?;
        let result = response.await.map_err(|_| stopped())?;
        result.map_err(|error| ProposeError::Rejected(error.to_string()))
    }

    /// Proposes a command and waits until it is durable and applied. If the state machine rejects it, the events
    /// contain [`Event::Rejected`]. Dropping the future does not cancel the command.
    pub async fn propose(
        &self,
        actor: impl Into<String>,
        idempotency_key: Option<String>,
        command: Command,
    ) -> Result<AppliedCommand, ProposeError> {
        self.propose_inner(actor.into(), idempotency_key, command, false)
            .await
    }

    /// Proposes a background command. It is batched with the next foreground command, or written after a short delay,
    /// so that it never delays a foreground command.
    pub async fn propose_background(
        &self,
        actor: impl Into<String>,
        command: Command,
    ) -> Result<AppliedCommand, ProposeError> {
        self.propose_inner(actor.into(), None, command, true).await
    }

    async fn propose_inner(
        &self,
        actor: String,
        idempotency_key: Option<String>,
        command: Command,
        is_background: bool,
    ) -> Result<AppliedCommand, ProposeError> {
        let needed = command.feature_level();
        if !self.read(|state| state.cluster().supports(needed)) {
            return Err(ProposeError::NotSupported { needed });
        }
        let (waiter, response) = self.new_waiter().await?;
        let proposal = Proposal {
            actor,
            idempotency_key,
            command,
            waiter,
        };
        let added = self.batcher.add(proposal, is_background);
        if added.ok_or_else(stopped)? {
            self.wakeups
                .send(Wakeup::ProposalsQueued)
                .map_err(|_| stopped())?;
        }
        response.await.map_err(|_| stopped())?
    }

    async fn new_waiter(
        &self,
    ) -> Result<
        (
            Waiter,
            oneshot::Receiver<Result<AppliedCommand, ProposeError>>,
        ),
        ProposeError,
    > {
        let permit = Arc::clone(&self.permits)
            .acquire_owned()
            .await
            .map_err(|_| stopped())?;
        let (reply, response) = oneshot::channel();
        let waiter = Waiter {
            reply,
            _permit: permit,
        };
        Ok((waiter, response))
    }

    /// Proposes a membership change and waits until it is committed.
    pub async fn change_membership(
        &self,
        change: MembershipChange,
    ) -> Result<AppliedCommand, ProposeError> {
        let (waiter, response) = self.new_waiter().await?;
        self.wakeups
            .send(Wakeup::ChangeMembership { change, waiter })
            .map_err(|_| stopped())?;
        response.await.map_err(|_| stopped())?
    }

    /// Starts a leadership transfer. Use [`DriverHandle::watch_role`] to observe the result.
    pub fn transfer_leader(&self, to: u64) -> Result<(), ProposeError> {
        self.wakeups
            .send(Wakeup::TransferLeader(to))
            .map_err(|_| stopped())
    }

    pub async fn status(&self) -> Result<GroupStatus, ProposeError> {
        let (reply, response) = oneshot::channel();
        self.wakeups
            .send(Wakeup::Status(reply))
            .map_err(|_| stopped())?;
        response.await.map_err(|_| stopped())
    }

    /// Reads the applied state. Keep the closure short, because it blocks the applying of commands.
    pub fn read<R>(&self, reader: impl FnOnce(&State) -> R) -> R {
        reader(&self.state.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Waits until all previously acknowledged commands are applied (Raft ReadIndex), so that the next
    /// [`DriverHandle::read`] is linearizable. Returns the read index.
    pub async fn linearize(&self) -> Result<u64, ProposeError> {
        let (reply, response) = oneshot::channel();
        self.wakeups
            .send(Wakeup::Read(reply))
            .map_err(|_| stopped())?;
        let index = response.await.map_err(|_| stopped())??;
        let mut applied = self.applied.clone();
        applied
            .wait_for(|applied| *applied >= index)
            .await
            .map_err(|_| stopped())?;
        Ok(index)
    }

    /// Passes an authenticated peer message to Raft.
    pub fn step(&self, message: Message) -> Result<(), ProposeError> {
        self.wakeups
            .send(Wakeup::Message(Box::new(message)))
            .map_err(|_| stopped())
    }

    pub(crate) fn receive_snapshot(
        &self,
        message: Box<Message>,
        received: ReceivedSnapshot,
    ) -> Result<(), ProposeError> {
        self.wakeups
            .send(Wakeup::SnapshotReceived { message, received })
            .map_err(|_| stopped())
    }

    /// Reports the result of a snapshot transfer. Raft pauses replication to the peer until then.
    pub(crate) fn report_snapshot(&self, to: u64, arrived: bool) {
        // Ignore a send error, which only means that the driver has stopped.
        let _ = self.wakeups.send(Wakeup::SnapshotSent { to, arrived });
    }

    pub(crate) fn report_unreachable(&self, peer: u64) {
        let _ = self.wakeups.send(Wakeup::Unreachable(peer));
    }

    /// Reports that the peer's address refuses connections.
    pub(crate) fn report_peer_down(&self, peer: u64) {
        let _ = self.wakeups.send(Wakeup::PeerDown(peer));
    }

    pub fn role(&self) -> Role {
        *self.role.borrow()
    }

    /// Returns a snapshot file that includes all previously acknowledged commands.
    pub async fn snapshot(&self) -> Result<File, ProposeError> {
        let (reply, response) = oneshot::channel();
        self.wakeups
            .send(Wakeup::Snapshot(reply))
            .map_err(|_| stopped())?;
        let file = response.await.map_err(|_| stopped())?;
        file.map_err(|error| ProposeError::Rejected(error.to_string()))
    }

    pub fn applied_index(&self) -> u64 {
        *self.applied.borrow()
    }

    /// Watches the index of the last log entry that was applied to the state.
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.applied.clone()
    }

    /// Watches the term in which this member is the leader (`None` while it is not).
    pub fn watch_leader_term(&self) -> watch::Receiver<Option<u64>> {
        self.leader_term.clone()
    }

    pub fn watch_role(&self) -> watch::Receiver<Role> {
        self.role.clone()
    }

    /// Subscribes to applied commands, in order. A receiver that is more than [`DriverConfig::event_buffer`] behind
    /// gets `Lagged` and must reread the state. `Closed` means that the driver has stopped.
    pub fn subscribe(&self) -> broadcast::Receiver<AppliedCommand> {
        self.events
            .upgrade()
            .map_or_else(|| broadcast::channel(1).1, |events| events.subscribe())
    }
}

fn stopped() -> ProposeError {
    ProposeError::Unknown("the coordinator is stopping".to_owned())
}
