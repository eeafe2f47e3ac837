//! What the rest of the process holds of the driver.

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

/// A command that was applied: its log index and what happened.
#[derive(Debug, Clone)]
pub struct AppliedCommand {
    /// Log index.
    pub index: u64,
    /// What happened, in order.
    pub events: Arc<Vec<Event>>,
}

/// Why a command was not acknowledged.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ProposeError {
    /// Surely not done: the disk is nearly full.
    #[error(
        "unavailable: disk full: {free_bytes} bytes free, at least {floor_bytes} needed; free some space (no \
         data was lost)"
    )]
    DiskFull {
        /// Free now.
        free_bytes: u64,
        /// Needed.
        floor_bytes: u64,
    },
    /// Surely not done: another member leads, or none.
    #[error("unavailable: this member is not the leader")]
    NotLeader {
        /// Who does, if known.
        leader: Option<u64>,
    },
    /// Surely not done: the command can never, or not now, enter the log.
    #[error("{0}")]
    Rejected(String),
    /// Surely not done: a coordinator of an older version could not read the command from the log, and would stop.
    #[error("this command needs feature level {needed}, but the cluster is at a lower level")]
    NotSupported {
        /// Feature level that every coordinator needs for it.
        needed: u32,
    },
    /// Surely not done: too many commands await agreement.
    #[error("unavailable: {0}")]
    Overloaded(String),
    /// Perhaps done: ask again with the same idempotency key.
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

/// Who waits for an entry of the log.
pub(crate) struct Waiter {
    pub(crate) reply: oneshot::Sender<Result<AppliedCommand, ProposeError>>,
    // Released when the proposal is answered, even if its caller has gone: the bound holds for what is here.
    _permit: OwnedSemaphorePermit,
}

/// Everything the loop wakes for.
pub(crate) enum Wakeup {
    /// Proposals wait among the gatherings.
    ProposalsQueued,
    Read(oneshot::Sender<Result<u64, ProposeError>>),
    Message(Box<Message>),
    /// A snapshot from the leader.
    SnapshotReceived {
        message: Box<Message>,
        received: ReceivedSnapshot,
    },
    /// Whether one of ours has reached a peer.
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
    /// The file of a snapshot of now.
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

/// What the rest of the process holds of the driver. Cheap to clone.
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
    /// The state as it was at a log index that was applied, read beside the driver.
    ///
    /// # Errors
    ///
    /// What the disk says; it may be asked again.
    pub async fn state_at(&self, index: u64) -> Result<PastState, ProposeError> {
        let (reply, response) = oneshot::channel();
        self.wakeups
            .send(Wakeup::StateAt { index, reply })
            .map_err(|_| stopped())?;
        let result = response.await.map_err(|_| stopped())?;
        result.map_err(|error| ProposeError::Rejected(error.to_string()))
    }

    /// Proposes a command and waits until it is durable and applied. A refusal by the state itself is
    /// an [`Event::Rejected`] among the events. Dropping the future does not withdraw the command.
    pub async fn propose(
        &self,
        actor: impl Into<String>,
        idempotency_key: Option<String>,
        command: Command,
    ) -> Result<AppliedCommand, ProposeError> {
        self.propose_inner(actor.into(), idempotency_key, command, false)
            .await
    }

    /// The same for what nobody waits for: it goes with the next command that somebody does, or soon
    /// without one, so that it delays none.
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

    /// Changes who belongs to the group, and waits until that is agreed on.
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

    /// Asks another member to lead. That it does is seen by [`DriverHandle::watch_role`].
    pub fn transfer_leader(&self, to: u64) -> Result<(), ProposeError> {
        self.wakeups
            .send(Wakeup::TransferLeader(to))
            .map_err(|_| stopped())
    }

    /// The group as this member sees it.
    pub async fn status(&self) -> Result<GroupStatus, ProposeError> {
        let (reply, response) = oneshot::channel();
        self.wakeups
            .send(Wakeup::Status(reply))
            .map_err(|_| stopped())?;
        response.await.map_err(|_| stopped())
    }

    /// Reads the applied state. Keep it short: applies wait meanwhile.
    pub fn read<R>(&self, reader: impl FnOnce(&State) -> R) -> R {
        reader(&self.state.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Waits until the state holds everything acknowledged before the call, by raft's ReadIndex; then
    /// [`DriverHandle::read`] is linearizable. Answers the index.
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

    /// Hands in a peer's message, already authenticated.
    pub fn step(&self, message: Message) -> Result<(), ProposeError> {
        self.wakeups
            .send(Wakeup::Message(Box::new(message)))
            .map_err(|_| stopped())
    }

    /// Hands in the leader's snapshot: its message, and what was received of its file.
    pub(crate) fn receive_snapshot(
        &self,
        message: Box<Message>,
        received: ReceivedSnapshot,
    ) -> Result<(), ProposeError> {
        self.wakeups
            .send(Wakeup::SnapshotReceived { message, received })
            .map_err(|_| stopped())
    }

    /// Says whether a snapshot has reached a peer: raft sends it nothing more before.
    pub(crate) fn report_snapshot(&self, to: u64, arrived: bool) {
        // A driver that has stopped wants to know nothing.
        let _ = self.wakeups.send(Wakeup::SnapshotSent { to, arrived });
    }

    /// Says that a peer cannot be reached.
    pub(crate) fn report_unreachable(&self, peer: u64) {
        let _ = self.wakeups.send(Wakeup::Unreachable(peer));
    }

    /// Says that nobody listens at a peer's address.
    pub(crate) fn report_peer_down(&self, peer: u64) {
        let _ = self.wakeups.send(Wakeup::PeerDown(peer));
    }

    /// Who leads, as far as this member knows.
    pub fn role(&self) -> Role {
        *self.role.borrow()
    }

    /// The file of a snapshot that holds everything acknowledged before the call.
    pub async fn snapshot(&self) -> Result<File, ProposeError> {
        let (reply, response) = oneshot::channel();
        self.wakeups
            .send(Wakeup::Snapshot(reply))
            .map_err(|_| stopped())?;
        let file = response.await.map_err(|_| stopped())?;
        file.map_err(|error| ProposeError::Rejected(error.to_string()))
    }

    /// Index up to which the state is applied.
    pub fn applied_index(&self) -> u64 {
        *self.applied.borrow()
    }

    /// Follows the applied index.
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.applied.clone()
    }

    /// Follows in which term this member leads, if it does.
    pub fn watch_leader_term(&self) -> watch::Receiver<Option<u64>> {
        self.leader_term.clone()
    }

    /// Follows who leads.
    pub fn watch_role(&self) -> watch::Receiver<Role> {
        self.role.clone()
    }

    /// Every applied command from now on, in order. A receiver that falls behind by more than
    /// [`DriverConfig::event_buffer`] gets `Lagged` and must read the state anew; one that gets
    /// `Closed` outlived the driver.
    pub fn subscribe(&self) -> broadcast::Receiver<AppliedCommand> {
        self.events
            .upgrade()
            .map_or_else(|| broadcast::channel(1).1, |events| events.subscribe())
    }
}

fn stopped() -> ProposeError {
    ProposeError::Unknown("the coordinator is stopping".to_owned())
}
