//! Implements one member of the Raft group: replicates proposed commands and applies them to the `State`.

use crate::batching::merge_appends;
use crate::codec::{CodecError, decode_entry, encode_entry};
use crate::log::MemoryLog;
use crate::membership::{GroupStatus, MemberStatus, MembershipChange, Role};
use crate::validate::validate;
use coordinator_core::commands::Entry;
use coordinator_core::state::{Event, State};
use protobuf::Message as _;
use raft::eraftpb::{
    ConfChange, ConfChangeV2, ConfState, Entry as RaftEntry, EntryType, HardState, Message,
    MessageType, Snapshot, SnapshotMetadata,
};
use raft::{Config, RawNode, ReadOnlyOption, SnapshotStatus, StateRole, Storage as _};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

/// A driver-assigned id that matches an [`Input::Propose`] to its outcome.
pub type Token = u64;

/// A driver-assigned id of a linearizable read.
pub type ReadToken = u64;

/// Maximum entry bytes per message. A single entry may exceed it.
const MAX_MESSAGE_BYTES: u64 = 1024 * 1024;

/// Replica settings. All except `id` must be the same on every member.
#[derive(Debug, Clone)]
pub struct ReplicaConfig {
    /// Id of this member. Must not be 0.
    pub id: u64,
    /// Ticks without a leader before an election.
    pub election_ticks: usize,
    pub heartbeat_ticks: usize,
    /// Limit on uncommitted bytes, above which proposals are rejected.
    pub max_uncommitted_bytes: u64,
    pub max_entry_bytes: usize,
    /// A constant election timeout that replaces the random one, so that simulations are deterministic.
    pub pinned_election_ticks: Option<usize>,
}

impl ReplicaConfig {
    /// Defaults for ticks of 50 ms: heartbeats every 100 ms, elections after 500 ms.
    pub fn new(id: u64) -> Self {
        Self {
            id,
            election_ticks: 10,
            heartbeat_ticks: 2,
            max_uncommitted_bytes: 64 * 1024 * 1024,
            max_entry_bytes: 4 * 1024 * 1024,
            pinned_election_ticks: None,
        }
    }
}

/// The persistent state loaded from disk at start-up.
pub struct RestoredState {
    /// Raft's term, vote and commit index.
    pub hard_state: HardState,
    /// Metadata of the snapshot that `state` was loaded from.
    pub snapshot: SnapshotMetadata,
    pub state: State,
    /// Every entry after the snapshot, in order.
    pub entries: Vec<RaftEntry>,
}

/// Returns the metadata of a new group's first snapshot, at index 1. It must be identical on all initial members.
pub fn bootstrap_metadata(voters: &[u64]) -> SnapshotMetadata {
    let mut conf_state = ConfState::default();
    conf_state.set_voters(voters.to_vec());
    let mut metadata = SnapshotMetadata::default();
    metadata.set_conf_state(conf_state);
    metadata.index = 1;
    metadata.term = 1;
    metadata
}

/// Returns the empty metadata with which a joining member starts until it receives a snapshot.
pub fn joining_metadata() -> SnapshotMetadata {
    SnapshotMetadata::default()
}

pub enum Input {
    Tick,
    Propose {
        /// Id that is returned with the outcome.
        token: Token,
        /// The command, timestamped by the driver.
        entry: Box<Entry>,
    },
    /// Request a read index for a linearizable read.
    Read(ReadToken),
    /// A peer message that the driver has authenticated. Snapshots use [`Input::Snapshot`].
    Message(Box<Message>),
    /// A snapshot from the leader, already decoded by the driver.
    Snapshot {
        message: Box<Message>,
        state: Box<State>,
    },
    ChangeMembership {
        /// Id that is returned with the outcome.
        token: Token,
        change: MembershipChange,
    },
    TransferLeader {
        to: u64,
    },
    /// A peer is unreachable, so Raft probes it before resuming replication.
    Unreachable(u64),
    /// A peer refuses connections, so its process has exited. This member starts an election at once if the peer was
    /// the leader, or if there is no leader and this member has not voted (for example, after rejecting a candidate
    /// with an outdated log). A false report costs only one election.
    PeerDown(u64),
    /// Start an election without waiting for the timeout.
    Campaign,
    /// The result of a snapshot transfer. Raft pauses replication to the peer until it is reported.
    SnapshotSent {
        to: u64,
        arrived: bool,
    },
}

/// The reason an input was rejected. The replica is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum InputError {
    #[error("this member is not the leader")]
    NotLeader {
        /// The current leader, if known.
        leader: Option<u64>,
    },
    /// The leader has not committed an entry in its term yet, so its commit index may be stale.
    #[error("the leader was just elected; try again shortly")]
    JustElected,
    /// Only one membership change may be in progress at a time.
    #[error("another membership change is in progress; try again shortly")]
    ChangeInProgress,
    /// Too many bytes are uncommitted.
    #[error("more than {limit} bytes of commands are waiting to be committed; try again shortly")]
    Overloaded {
        /// Maximum uncommitted bytes.
        limit: u64,
    },
    /// The encoded entry is larger than `ReplicaConfig::max_entry_bytes`.
    #[error("command of {bytes} bytes exceeds the log entry limit of {limit} bytes")]
    TooLarge {
        bytes: usize,
        /// Maximum entry size in bytes.
        limit: usize,
    },
    /// The entry could not be encoded.
    #[error(transparent)]
    Codec(#[from] CodecError),
    #[error("invalid peer message: {0}")]
    BadMessage(String),
    /// This member is already ahead of the snapshot. Raft notifies the leader.
    #[error("snapshot at index {index} is older than the local state")]
    StaleSnapshot { index: u64 },
    #[error("raft error: {0}")]
    Raft(String),
}

/// A committed entry or snapshot is unreadable. The process must exit.
#[derive(Debug, thiserror::Error)]
#[error("log index {index}: {source}")]
pub struct FatalError {
    pub index: u64,
    pub source: CodecError,
}

/// Work for the driver, which must persist it, send the messages and then call [`Replica::persisted`].
#[must_use = "effects must be persisted and passed to `Replica::persisted`"]
#[derive(Debug)]
pub struct Effects {
    /// Raft's term, vote and commit index to persist. The stored values must never be replaced by older ones.
    pub hard_state: Option<HardState>,
    /// Entries to append, replacing any existing entries from the first index on.
    pub entries: Vec<RaftEntry>,
    /// Snapshot to install in place of the existing log.
    pub snapshot: Option<Snapshot>,
    /// Whether an fsync is required. If not, `hard_state` may be deferred to the next write.
    pub must_sync: bool,
    /// Leader messages to send before persisting, so that peers write in parallel (Ongaro's thesis, 10.2.1).
    pub early_messages: Vec<Message>,
    /// Messages to send after persisting.
    pub messages: Vec<Message>,
    /// Whether a peer needs a snapshot. See [`Replica::offer_snapshot`].
    pub snapshot_needed: bool,
    restored: Option<Box<State>>,
    ready_number: u64,
    committed: Vec<RaftEntry>,
    reads: Vec<(ReadToken, u64)>,
}

pub struct AppliedEntry {
    pub index: u64,
    /// Token of the proposal, if this member made it.
    pub token: Option<Token>,
    pub events: Vec<Event>,
}

/// The result of [`Replica::persisted`].
#[derive(Default)]
pub struct Outcome {
    pub applied: Vec<AppliedEntry>,
    /// Proposals that were not applied, because another leader's entry replaced them.
    pub overwritten: Vec<Token>,
    /// Proposals whose outcome is unknown, because this member lost leadership.
    pub unknown: Vec<Token>,
    /// Reads, each with the index that must be applied before serving it.
    pub reads: Vec<(ReadToken, u64)>,
    pub restored: bool,
}

struct PendingProposal {
    index: u64,
    term: u64,
    token: Token,
}

/// A Raft replica and its state machine. See the crate documentation for usage.
pub struct Replica {
    raw: RawNode<MemoryLog>,
    config: ReplicaConfig,
    state: Arc<RwLock<State>>,
    conf_state: ConfState,
    applied_index: u64,
    applied_term: u64,
    pending: VecDeque<PendingProposal>,
    was_leader: bool,
    /// The state of a snapshot that Raft has accepted but not yet returned in a `Ready`.
    received: Option<Box<State>>,
    ticks: u64,
    /// Tick of each peer's last message. Raft's `recent_active` is unreliable here, as every quorum check resets it.
    last_seen: BTreeMap<u64, u64>,
}

impl Replica {
    /// Creates a replica from persisted state. The first effects apply the entries after the snapshot.
    pub fn new(
        config: ReplicaConfig,
        restored: RestoredState,
        logger: &slog::Logger,
    ) -> Result<Self, String> {
        let RestoredState {
            mut hard_state,
            snapshot,
            state,
            entries,
        } = restored;
        // Raise the commit index to the snapshot's, whose entries are all committed. Raft would panic otherwise.
        hard_state.commit = hard_state.commit.max(snapshot.index);
        hard_state.term = hard_state.term.max(snapshot.term);
        let last = entries.last().map_or(snapshot.index, |entry| entry.index);
        if hard_state.commit > last {
            return Err(format!(
                "the log ends at index {last}, before the commit index {}",
                hard_state.commit
            ));
        }
        for (expected, entry) in (snapshot.index + 1..).zip(&entries) {
            if entry.index != expected {
                return Err(format!(
                    "found log entry {} but expected entry {expected}",
                    entry.index
                ));
            }
        }
        let raft_config = Config {
            id: config.id,
            election_tick: config.election_ticks,
            heartbeat_tick: config.heartbeat_ticks,
            min_election_tick: config.pinned_election_ticks.unwrap_or(0),
            max_election_tick: config.pinned_election_ticks.map_or(0, |ticks| ticks + 1),
            applied: snapshot.index,
            max_size_per_msg: MAX_MESSAGE_BYTES,
            max_inflight_msgs: 256,
            // Followers learn the commit index from the next append or heartbeat. They serve no reads, and a separate
            // broadcast would double the messages per round.
            skip_bcast_commit: true,
            check_quorum: true,
            pre_vote: true,
            read_only_option: ReadOnlyOption::Safe,
            max_uncommitted_size: config.max_uncommitted_bytes,
            max_committed_size_per_ready: 4 * 1024 * 1024,
            ..Config::default()
        };
        let conf_state = snapshot.get_conf_state().clone();
        let log = MemoryLog::new(hard_state, &snapshot, entries);
        let raw = RawNode::new(&raft_config, log, logger).map_err(|error| error.to_string())?;
        Ok(Self {
            raw,
            config,
            state: Arc::new(RwLock::new(state)),
            conf_state,
            applied_index: snapshot.index,
            applied_term: snapshot.term,
            pending: VecDeque::new(),
            was_leader: false,
            received: None,
            ticks: 0,
            last_seen: BTreeMap::new(),
        })
    }

    pub fn input(&mut self, input: Input) -> Result<(), InputError> {
        match input {
            Input::Tick => {
                self.ticks += 1;
                self.raw.tick();
                Ok(())
            }
            Input::Campaign => self.campaign(),
            Input::SnapshotSent { to, arrived } => {
                let status = if arrived {
                    SnapshotStatus::Finish
                } else {
                    SnapshotStatus::Failure
                };
                self.raw.report_snapshot(to, status);
                Ok(())
            }
            Input::Propose { token, entry } => self.propose(token, &entry),
            Input::Read(token) => {
                if self.role() != Role::Leader {
                    return Err(self.not_leader());
                }
                // Reject reads until the leader has committed an entry in its term: Raft would silently drop them.
                if !self.raw.raft.commit_to_current_term() {
                    return Err(InputError::JustElected);
                }
                self.raw.read_index(token.to_le_bytes().to_vec());
                Ok(())
            }
            Input::Message(message) => {
                // Reject proposals forwarded by peers, because forwarding loses the token and timestamp.
                let reason = match message.get_msg_type() {
                    MessageType::MsgPropose => "proposals are not forwarded between members",
                    MessageType::MsgSnapshot => "snapshot message has no decoded state",
                    _ => return self.step(*message),
                };
                Err(InputError::BadMessage(reason.to_owned()))
            }
            Input::Snapshot { message, state } => {
                let index = message.get_snapshot().get_metadata().index;
                if state.index() > index {
                    return Err(InputError::BadMessage(format!(
                        "snapshot at index {index} contains a state at index {}",
                        state.index()
                    )));
                }
                self.step(*message)?;
                if self.raw.snap().map(|snap| snap.get_metadata().index) != Some(index) {
                    return Err(InputError::StaleSnapshot { index });
                }
                self.received = Some(state);
                Ok(())
            }
            Input::ChangeMembership { token, change } => self.propose_change(token, change),
            Input::TransferLeader { to } => {
                if self.role() != Role::Leader {
                    return Err(self.not_leader());
                }
                self.raw.transfer_leader(to);
                Ok(())
            }
            Input::Unreachable(peer) => {
                self.raw.report_unreachable(peer);
                Ok(())
            }
            Input::PeerDown(peer) => self.on_peer_down(peer),
        }
    }

    fn campaign(&mut self) -> Result<(), InputError> {
        self.raw
            .campaign()
            .map_err(|error| InputError::Raft(error.to_string()))
    }

    fn on_peer_down(&mut self, peer: u64) -> Result<(), InputError> {
        let raft = &self.raw.raft;
        let can_campaign =
            raft.leader_id == 0 && raft.vote == 0 && raft.state == StateRole::Follower;
        // A joining member must not start an election: it knows no other voters, so it would win at once.
        if can_campaign && raft.promotable() {
            // Start a normal election. Its pre-vote phase avoids disrupting a leader that was elected meanwhile.
            return self.campaign();
        }
        if raft.leader_id != peer || raft.state == StateRole::Leader {
            return Ok(());
        }
        // Simulate a leadership transfer, so that peers vote even though they saw the leader recently.
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgTimeoutNow);
        (message.from, message.to) = (peer, self.config.id);
        message.term = self.raw.raft.term;
        self.raw
            .step(message)
            .map_err(|error| InputError::Raft(error.to_string()))
    }

    fn step(&mut self, message: Message) -> Result<(), InputError> {
        let last = self.raw.store().last_index().unwrap_or(0);
        validate(&message, self.config.id, last).map_err(InputError::BadMessage)?;
        self.last_seen.insert(message.from, self.ticks);
        self.raw
            .step(message)
            .map_err(|error| InputError::Raft(error.to_string()))
    }

    fn propose_change(&mut self, token: Token, change: MembershipChange) -> Result<(), InputError> {
        if self.role() != Role::Leader {
            return Err(self.not_leader());
        }
        // Reject a membership change while another is pending, because Raft would silently ignore it.
        if self.raw.raft.has_pending_conf() {
            return Err(InputError::ChangeInProgress);
        }
        self.raw
            .propose_conf_change(Vec::new(), change.to_raft())
            .map_err(|error| InputError::Raft(error.to_string()))?;
        self.track_proposal(token);
        Ok(())
    }

    /// Registers `token` to receive the outcome of the entry that was just proposed.
    fn track_proposal(&mut self, token: Token) {
        self.pending.push_back(PendingProposal {
            index: self.raw.raft.raft_log.last_index(),
            term: self.raw.raft.term,
            token,
        });
    }

    fn propose(&mut self, token: Token, entry: &Entry) -> Result<(), InputError> {
        if self.role() != Role::Leader {
            return Err(self.not_leader());
        }
        let bytes = encode_entry(entry)?;
        if bytes.len() > self.config.max_entry_bytes {
            return Err(InputError::TooLarge {
                bytes: bytes.len(),
                limit: self.config.max_entry_bytes,
            });
        }
        match self.raw.propose(Vec::new(), bytes) {
            Ok(()) => {
                self.track_proposal(token);
                Ok(())
            }
            // Raft returns this error both for too much uncommitted data and during a leadership transfer.
            Err(raft::Error::ProposalDropped) => Err(InputError::Overloaded {
                limit: self.config.max_uncommitted_bytes,
            }),
            Err(error) => Err(InputError::Raft(error.to_string())),
        }
    }

    fn not_leader(&self) -> InputError {
        match self.role() {
            Role::Leader => InputError::NotLeader {
                leader: Some(self.config.id),
            },
            Role::Follower { leader } => InputError::NotLeader { leader },
        }
    }

    /// Takes Raft's pending writes and messages, if any. All inputs since the last call share one disk write.
    pub fn effects(&mut self) -> Option<Effects> {
        if !self.raw.has_ready() {
            return None;
        }
        let mut ready = self.raw.ready();
        let snapshot = (!ready.snapshot().is_empty()).then(|| ready.snapshot().clone());
        let entries = ready.take_entries();
        let reads = ready
            .take_read_states()
            .into_iter()
            .filter_map(|read| {
                let token = <[u8; 8]>::try_from(read.request_ctx.as_slice()).ok()?;
                Some((ReadToken::from_le_bytes(token), read.index))
            })
            .collect();
        let effects = Effects {
            hard_state: ready.hs().cloned(),
            must_sync: ready.must_sync(),
            committed: ready.take_committed_entries(),
            ready_number: ready.number(),
            snapshot_needed: self.raw.store().take_snapshot_needed(),
            restored: snapshot.as_ref().and_then(|_| self.received.take()),
            snapshot,
            entries,
            early_messages: merge_appends(ready.take_messages(), MAX_MESSAGE_BYTES),
            messages: ready.take_persisted_messages(),
            reads,
        };
        let log = self.raw.mut_store();
        if let Some(snapshot) = &effects.snapshot {
            log.restore(snapshot.get_metadata());
        }
        log.append(&effects.entries);
        self.raw.advance_append_async(ready);
        Some(effects)
    }

    /// Applies committed entries. Call this after the effects are persisted and their messages are sent.
    pub fn persisted(&mut self, effects: Effects) -> Result<Outcome, FatalError> {
        self.raw.on_persist_ready(effects.ready_number);
        let mut outcome = Outcome {
            reads: effects.reads,
            ..Outcome::default()
        };
        if let Some(snapshot) = effects.snapshot {
            let metadata = snapshot.get_metadata();
            let state = effects.restored.ok_or_else(|| FatalError {
                index: metadata.index,
                source: CodecError::Metadata("snapshot has no decoded state".to_owned()),
            })?;
            *self.state.write().unwrap_or_else(PoisonError::into_inner) = *state;
            self.conf_state = self.raw.store().conf_state().clone();
            self.applied_index = metadata.index;
            self.applied_term = metadata.term;
            // Mark the snapshot as applied, or Raft would read compacted entries when it starts an election.
            self.raw.advance_apply_to(metadata.index);
            outcome.restored = true;
        }
        self.apply(effects.committed, &mut outcome)?;
        let is_leader = self.role() == Role::Leader;
        if self.was_leader && !is_leader {
            outcome
                .unknown
                .extend(self.pending.drain(..).map(|pending| pending.token));
        }
        self.was_leader = is_leader;
        Ok(outcome)
    }

    fn apply(
        &mut self,
        committed: Vec<RaftEntry>,
        outcome: &mut Outcome,
    ) -> Result<(), FatalError> {
        let Some(last) = committed.last().map(|entry| entry.index) else {
            return Ok(());
        };
        // Decode before taking the write lock, which blocks readers.
        let mut decoded = Vec::with_capacity(committed.len());
        for entry in committed {
            let fatal = |source| FatalError {
                index: entry.index,
                source,
            };
            let command = match entry.get_entry_type() {
                EntryType::EntryNormal if entry.data.is_empty() => None,
                EntryType::EntryNormal => Some(decode_entry(&entry.data).map_err(fatal)?),
                EntryType::EntryConfChange => {
                    let change = ConfChange::parse_from_bytes(&entry.data)
                        .map_err(|error| fatal(CodecError::Metadata(error.to_string())))?;
                    self.change_membership(&change);
                    None
                }
                EntryType::EntryConfChangeV2 => {
                    let change = ConfChangeV2::parse_from_bytes(&entry.data)
                        .map_err(|error| fatal(CodecError::Metadata(error.to_string())))?;
                    self.change_membership(&change);
                    None
                }
            };
            self.applied_term = entry.term;
            decoded.push((entry.index, entry.term, command));
        }
        let state = Arc::clone(&self.state);
        let mut state = state.write().unwrap_or_else(PoisonError::into_inner);
        for (index, term, command) in decoded {
            let mut token = None;
            while self
                .pending
                .front()
                .is_some_and(|pending| pending.index <= index)
            {
                let Some(pending) = self.pending.pop_front() else {
                    break;
                };
                if pending.index == index && pending.term == term {
                    token = Some(pending.token);
                } else {
                    outcome.overwritten.push(pending.token);
                }
            }
            // Raft-internal entries do not change the state, so report them only if a caller is waiting.
            if command.is_some() || token.is_some() {
                let events = command.map_or_else(Vec::new, |entry| state.apply(index, &entry));
                outcome.applied.push(AppliedEntry {
                    index,
                    token,
                    events,
                });
            }
        }
        drop(state);
        self.applied_index = last;
        self.raw.advance_apply_to(last);
        Ok(())
    }

    fn change_membership(&mut self, change: &impl raft_change::Change) {
        // Raft validated the membership change when it was proposed. If applying it fails now, nothing changes.
        if let Some(conf_state) = change.apply(&mut self.raw) {
            self.conf_state = conf_state;
        }
    }

    /// Returns the applied state. Only [`Replica::persisted`] modifies it.
    pub fn state(&self) -> RwLockReadGuard<'_, State> {
        self.state.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the applied state for sharing with other threads, which must not modify it.
    pub fn shared_state(&self) -> Arc<RwLock<State>> {
        Arc::clone(&self.state)
    }

    pub fn applied_index(&self) -> u64 {
        self.applied_index
    }

    pub fn snapshot_metadata(&self) -> SnapshotMetadata {
        let mut metadata = SnapshotMetadata::default();
        metadata.set_conf_state(self.conf_state.clone());
        metadata.index = self.applied_index;
        metadata.term = self.applied_term;
        metadata
    }

    /// Provides a snapshot for lagging members, in response to [`Effects::snapshot_needed`].
    pub fn offer_snapshot(&mut self, snapshot: Snapshot) {
        self.raw.mut_store().stage(snapshot);
    }

    /// Discards entries up to `index`, which a durable snapshot must cover.
    pub fn compact(&mut self, index: u64) {
        self.raw.mut_store().compact(index.min(self.applied_index));
    }

    pub fn first_index(&self) -> u64 {
        self.raw.store().first_index().unwrap_or(1)
    }

    pub fn role(&self) -> Role {
        if self.raw.raft.state == StateRole::Leader {
            Role::Leader
        } else {
            Role::Follower {
                leader: (self.raw.raft.leader_id != 0).then_some(self.raw.raft.leader_id),
            }
        }
    }

    pub fn status(&self) -> GroupStatus {
        let role = self.role();
        let last_index = self.raw.raft.raft_log.last_index();
        let matched_index = |id| match role {
            Role::Leader => Some(self.raw.raft.prs().get(id)?.matched),
            Role::Follower { .. } => (id == self.config.id).then_some(last_index),
        };
        let is_active = |id| match role {
            _ if id == self.config.id => Some(true),
            Role::Leader => Some(self.seen_within(id, self.config.election_ticks)),
            // A follower hears only from the leader, so it cannot tell whether other members are active.
            Role::Follower { leader: Some(_) } => None,
            // Without a leader, this member requests votes within two election timeouts, and live peers respond.
            Role::Follower { leader: None } => {
                Some(self.seen_within(id, 2 * self.config.election_ticks))
            }
        };
        let conf_state = &self.conf_state;
        let voters = conf_state.voters.iter().map(|id| (*id, true));
        let learners = conf_state.learners.iter().map(|id| (*id, false));
        let mut members: Vec<MemberStatus> = voters
            .chain(learners)
            .map(|(id, is_voter)| MemberStatus {
                id,
                is_voter,
                matched_index: matched_index(id),
                is_active: is_active(id),
            })
            .collect();
        members.sort_by_key(|member| member.id);
        GroupStatus {
            id: self.config.id,
            role,
            term: self.term(),
            commit_index: self.raw.raft.raft_log.committed,
            applied_index: self.applied_index,
            last_index,
            members,
        }
    }

    fn seen_within(&self, peer: u64, within_ticks: usize) -> bool {
        let last_seen = self.last_seen.get(&peer);
        last_seen.is_some_and(|at| self.ticks - at <= within_ticks as u64)
    }

    pub fn term(&self) -> u64 {
        self.raw.raft.term
    }

    /// Returns whether this member is the only voter, in which case it can elect itself immediately.
    pub fn is_sole_voter(&self) -> bool {
        self.conf_state.voters == [self.config.id] && self.conf_state.voters_outgoing.is_empty()
    }
}

/// A common interface for `ConfChange` and `ConfChangeV2`.
mod raft_change {
    use super::{ConfChange, ConfChangeV2, ConfState, MemoryLog, RawNode};

    pub(super) trait Change {
        fn apply(&self, raw: &mut RawNode<MemoryLog>) -> Option<ConfState>;
    }

    impl Change for ConfChange {
        fn apply(&self, raw: &mut RawNode<MemoryLog>) -> Option<ConfState> {
            raw.apply_conf_change(self).ok()
        }
    }

    impl Change for ConfChangeV2 {
        fn apply(&self, raw: &mut RawNode<MemoryLog>) -> Option<ConfState> {
            raw.apply_conf_change(self).ok()
        }
    }
}
