//! The event loop that drives the Raft replica on its own thread: collect inputs, persist, send, apply, reply.
//! [`Driver::pump`] enforces that order.
//!
//! Architecture invariant: only this thread writes the log or the state. Readers share the state through a lock that
//! the thread holds for one batch at a time. Scheduling and other leader duties live in `leader`, and peers are reached
//! only through [`DriverConfig::send`].

use crate::batching::BatchQueue;
use crate::clock::LogClock;
use crate::handle::{Proposal, Waiter, Wakeup};
use crate::storage::{PastState, Snapshotter, Store, StoreError, open_snapshot};
use crate::{AppliedCommand, DriverConfig, DriverHandle, ProposeError};
use coordinator_core::commands::Entry;
use coordinator_replica::{Input, Replica, Role};
use raft::eraftpb::{Snapshot, SnapshotMetadata};
use std::collections::HashMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};
use tokio::sync::{Semaphore, broadcast, oneshot, watch};

/// Minimum interval between leadership transfers caused by a full disk. The other disks may be full too, and each
/// election briefly interrupts service.
const LEADER_TRANSFER_INTERVAL: Duration = Duration::from_secs(10);

/// Owns the thread; dropping it stops the loop and waits for it.
pub struct DriverThread {
    wakes: Sender<Wakeup>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl Drop for DriverThread {
    fn drop(&mut self) {
        let _ = self.wakes.send(Wakeup::Stop);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Opens the store, replays the log, and starts the loop. A sole voter is the leader when this returns.
pub fn start(config: DriverConfig) -> Result<(DriverHandle, DriverThread), StoreError> {
    let (store, restored) = Store::open(
        &config.directory,
        config.replica.id,
        config.bootstrap,
        Arc::clone(&config.disk),
    )?;
    let path = config.directory.display().to_string();
    let damaged = |reason: String| StoreError::Damaged {
        path: path.clone(),
        reason,
    };
    let logger = slog::Logger::root(slog::Fuse(TracingDrain), slog::o!());
    let replica = Replica::new(config.replica.clone(), restored, &logger).map_err(damaged)?;
    let (wakes, inbox) = std::sync::mpsc::channel();
    let (applied, applied_watch) = watch::channel(replica.applied_index());
    let (role, role_watch) = watch::channel(replica.role());
    let (led_term, led_term_watch) = watch::channel(None);
    let (events, _) = broadcast::channel(config.event_buffer);
    let log_clock = LogClock::new(replica.state().time_us(), (config.monotonic_clock)());
    let handle = DriverHandle {
        wakeups: wakes.clone(),
        batcher: Arc::default(),
        permits: Arc::new(Semaphore::new(config.max_proposals)),
        state: replica.shared_state(),
        applied: applied_watch,
        role: role_watch,
        leader_term: led_term_watch,
        events: events.downgrade(),
    };
    let mut driver = Driver {
        snapshot_index: replica.applied_index(),
        log_bytes: 0,
        snapshot_in_progress: false,
        snapshot_wanted: false,
        next_snapshot_waiters: Vec::new(),
        snapshot_waiters: Vec::new(),
        received_index: 0,
        batch_queue: Arc::clone(&handle.batcher),
        waiting: HashMap::new(),
        reads: HashMap::new(),
        next_token: 0,
        log_clock,
        low_disk_bytes: None,
        last_transfer_at: None,
        unpersisted: None,
        deferred_inputs: Vec::new(),
        self_wakes: wakes.clone(),
        permits: Arc::clone(&handle.permits),
        config,
        store,
        replica,
        applied,
        role,
        led_term,
        events,
    };
    driver.check_free_space();
    driver.pump().map_err(FatalError::into_store_error)?;
    if driver.replica.is_sole_voter() {
        // A sole voter always wins its election, so start the election without waiting for the timeout.
        driver
            .replica
            .input(Input::Campaign)
            .map_err(|error| damaged(error.to_string()))?;
        driver.pump().map_err(FatalError::into_store_error)?;
    }
    let thread = std::thread::Builder::new()
        .name("driver".to_owned())
        .spawn(move || run(driver, &inbox))
        .map_err(|source| StoreError::Io {
            path: "driver thread".to_owned(),
            source,
        })?;
    Ok((
        handle,
        DriverThread {
            wakes,
            thread: Some(thread),
        },
    ))
}

fn run(mut driver: Driver, inbox: &Receiver<Wakeup>) {
    let ended = std::panic::catch_unwind(AssertUnwindSafe(|| driver.run(inbox)));
    driver.batch_queue.close();
    let reason = match ended {
        Ok(Ok(())) => return,
        Ok(Err(error)) => error.reason(),
        Err(panic) => panic
            .downcast_ref::<String>()
            .cloned()
            .or_else(|| {
                panic
                    .downcast_ref::<&str>()
                    .map(|reason| (*reason).to_owned())
            })
            .unwrap_or_else(|| "the driver panicked".to_owned()),
    };
    driver.permits.close();
    driver.waiting.clear();
    driver.reads.clear();
    let on_fatal = std::mem::replace(&mut driver.config.on_fatal, Box::new(|_| {}));
    // Leak the store: dropping it would sync again, and a failed sync must not be retried.
    std::mem::forget(driver.store);
    on_fatal(reason);
}

enum FatalError {
    Store(StoreError),
    Replica(coordinator_replica::FatalError),
}

impl FatalError {
    fn reason(self) -> String {
        match self {
            Self::Store(error) => error.to_string(),
            Self::Replica(error) => error.to_string(),
        }
    }

    fn into_store_error(self) -> StoreError {
        match self {
            Self::Store(error) => error,
            Self::Replica(fatal) => StoreError::Codec {
                path: format!("log index {}", fatal.index),
                source: fatal.source,
            },
        }
    }
}

type SnapshotReply = oneshot::Sender<Result<std::fs::File, StoreError>>;

struct Driver {
    config: DriverConfig,
    store: Store,
    replica: Replica,
    /// Proposals that are not in the log yet.
    batch_queue: Arc<BatchQueue<Proposal>>,
    waiting: HashMap<u64, Waiter>,
    reads: HashMap<u64, oneshot::Sender<Result<u64, ProposeError>>>,
    next_token: u64,
    log_clock: LogClock,
    /// Free bytes on disk, set while proposals are rejected for lack of space.
    low_disk_bytes: Option<u64>,
    /// Time of the last leadership transfer caused by a full disk.
    last_transfer_at: Option<Instant>,
    /// Raft output that could not be persisted because the disk is full.
    unpersisted: Option<coordinator_replica::Effects>,
    /// Inputs deferred until `unpersisted` has been written.
    deferred_inputs: Vec<Input>,
    snapshot_index: u64,
    snapshot_in_progress: bool,
    /// Whether a snapshot is needed now, e.g. for a member that the last snapshot does not include.
    snapshot_wanted: bool,
    /// Callers waiting for the next snapshot's file.
    next_snapshot_waiters: Vec<SnapshotReply>,
    /// Callers waiting for the file of the snapshot in progress.
    snapshot_waiters: Vec<SnapshotReply>,
    /// Index of the last snapshot that the leader sent.
    received_index: u64,
    log_bytes: u64,
    applied: watch::Sender<u64>,
    role: watch::Sender<Role>,
    led_term: watch::Sender<Option<u64>>,
    events: broadcast::Sender<AppliedCommand>,
    self_wakes: Sender<Wakeup>,
    permits: Arc<Semaphore>,
}

impl Driver {
    fn run(&mut self, inbox: &Receiver<Wakeup>) -> Result<(), FatalError> {
        let mut next_tick = Instant::now() + self.config.tick;
        loop {
            let flush_at = self.batch_queue.flush_at(!self.waiting.is_empty());
            let until = flush_at.map_or(next_tick, |at| at.min(next_tick));
            let mut wake = match inbox.recv_timeout(until.saturating_duration_since(Instant::now()))
            {
                Ok(wake) => Some(wake),
                Err(RecvTimeoutError::Timeout) => None,
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
            };
            // Drain the inbox so that all pending inputs share one write.
            let mut handled = 0;
            while let Some(next) = wake {
                if matches!(next, Wakeup::Stop) {
                    return Ok(());
                }
                self.handle_wake(next)?;
                handled += 1;
                wake = if handled < self.config.batch_entries {
                    inbox.try_recv().ok()
                } else {
                    None
                };
            }
            let now = Instant::now();
            if now >= next_tick {
                // Skip ticks missed during a stall: replaying them would only trigger elections.
                next_tick = now + self.config.tick;
                self.check_free_space();
                self.maybe_transfer_leadership(now);
                if self.unpersisted.is_none() {
                    let _ = self.replica.input(Input::Tick);
                }
            }
            self.pump()?;
            let is_in_flight = !self.waiting.is_empty();
            let batch = self.batch_queue.take(is_in_flight);
            if !batch.is_empty() {
                batch
                    .into_iter()
                    .for_each(|proposal| self.propose(proposal));
                self.pump()?;
            }
        }
    }

    fn handle_wake(&mut self, wake: Wakeup) -> Result<(), FatalError> {
        match wake {
            // Nothing to do yet: the loop checks for queued proposals after handling the pending wakeups.
            Wakeup::ProposalsQueued => {}
            Wakeup::Read(reply) => self.read(reply),
            Wakeup::Message(message) => {
                self.step(Input::Message(message));
            }
            Wakeup::SnapshotReceived { message, received } => {
                let index = message.get_snapshot().get_metadata().index;
                let (state, path) = (received.state, received.path);
                if self.step(Input::Snapshot { message, state }) {
                    self.store.stage_snapshot(path);
                    self.received_index = index;
                } else {
                    let _ = std::fs::remove_file(path);
                }
            }
            Wakeup::SnapshotSent { to, arrived } => {
                self.step(Input::SnapshotSent { to, arrived });
            }
            Wakeup::Unreachable(peer) => {
                self.step(Input::Unreachable(peer));
            }
            Wakeup::PeerDown(peer) => {
                self.step(Input::PeerDown(peer));
            }
            Wakeup::TransferLeader(to) => {
                self.step(Input::TransferLeader { to });
            }
            Wakeup::ChangeMembership {
                change,
                waiter: waiting,
            } => {
                let token = self.next_token();
                self.submit(token, waiting, Input::ChangeMembership { token, change });
            }
            Wakeup::Snapshot(reply) => match self.check_writable() {
                Ok(()) => {
                    self.snapshot_wanted = true;
                    self.next_snapshot_waiters.push(reply);
                }
                Err(_) => {
                    let free_bytes = self.low_disk_bytes.unwrap_or_default();
                    let floor_bytes = self.config.min_free_bytes;
                    let reason = format!("{free_bytes} bytes free, at least {floor_bytes} needed");
                    let _ = reply.send(Err(StoreError::Full(reason)));
                }
            },
            Wakeup::Status(reply) => {
                let _ = reply.send(self.replica.status());
            }
            Wakeup::SnapshotSaved { metadata, result } => {
                self.on_snapshot_done(&metadata, result)?
            }
            Wakeup::StateAt { index, reply } => self.read_history(index, reply),
            Wakeup::Stop => {}
        }
        Ok(())
    }

    fn next_token(&mut self) -> u64 {
        self.next_token += 1;
        self.next_token
    }

    /// Passes an input that needs no reply to Raft. While a write is pending on a full disk, the input is dropped like
    /// a lost packet, which Raft recovers from by retransmission.
    fn step(&mut self, input: Input) -> bool {
        if self.unpersisted.is_some() {
            // Never drop a snapshot result: Raft pauses replication to that peer until it arrives.
            if matches!(input, Input::SnapshotSent { .. }) {
                self.deferred_inputs.push(input);
            }
            return false;
        }
        let result = self.replica.input(input);
        if let Err(error) = &result {
            tracing::warn!(%error, "Raft rejected an input");
        }
        result.is_ok()
    }

    /// Passes an input to Raft and registers the caller that awaits its result. Returns whether Raft accepted it.
    fn submit(&mut self, token: u64, waiting: Waiter, input: Input) -> bool {
        match self
            .check_writable()
            .and_then(|()| Ok(self.replica.input(input)?))
        {
            Ok(()) => {
                self.waiting.insert(token, waiting);
                true
            }
            Err(error) => {
                let _ = waiting.reply.send(Err(error));
                false
            }
        }
    }

    fn read(&mut self, reply: oneshot::Sender<Result<u64, ProposeError>>) {
        if self.replica.is_sole_voter() {
            // Reply at once: a sole voter has applied every acknowledged write, even when its disk is full.
            let _ = reply.send(Ok(self.replica.applied_index()));
            return;
        }
        let token = self.next_token();
        let submitted = match self.unpersisted {
            Some(_) => Err(self.disk_full()),
            None => self.replica.input(Input::Read(token)).map_err(Into::into),
        };
        match submitted {
            Ok(()) => {
                self.reads.insert(token, reply);
            }
            Err(error) => {
                let _ = reply.send(Err(error));
            }
        }
    }

    /// Fails while disk space is low or Raft's last output is not yet on disk. Until then, Raft accepts no input.
    fn check_writable(&self) -> Result<(), ProposeError> {
        if self.low_disk_bytes.is_none() && self.unpersisted.is_none() {
            return Ok(());
        }
        Err(self.disk_full())
    }

    fn disk_full(&self) -> ProposeError {
        ProposeError::DiskFull {
            free_bytes: self.low_disk_bytes.unwrap_or_default(),
            floor_bytes: self.config.min_free_bytes,
        }
    }

    /// Steps down until disk space is available. Fails pending requests so that callers can retry on the new leader.
    fn step_down(&mut self) {
        if self.replica.is_sole_voter() {
            return;
        }
        for (_, reply) in std::mem::take(&mut self.reads) {
            let _ = reply.send(Err(self.disk_full()));
        }
        for (_, waiting) in std::mem::take(&mut self.waiting) {
            let reason = "this coordinator's disk is full".to_owned();
            let _ = waiting.reply.send(Err(ProposeError::Unknown(reason)));
        }
        self.led_term.send_replace(None);
        self.role.send_replace(Role::Follower { leader: None });
    }

    /// Transfers leadership to another member if this leader's disk is nearly full.
    fn maybe_transfer_leadership(&mut self, now: Instant) {
        let is_recent = |at: Instant| now.saturating_duration_since(at) < LEADER_TRANSFER_INTERVAL;
        if self.low_disk_bytes.is_none()
            || self.unpersisted.is_some()
            || self.replica.role() != Role::Leader
            || self.last_transfer_at.is_some_and(is_recent)
        {
            return;
        }
        let Some(successor) = self.replica.status().successor() else {
            return;
        };
        tracing::warn!(successor, "disk is nearly full: transferring leadership");
        self.last_transfer_at = Some(now);
        self.step(Input::TransferLeader { to: successor });
    }

    /// Reconstructs the state at a past index on a separate thread, so that the log is not blocked.
    fn read_history(&self, index: u64, reply: oneshot::Sender<Result<PastState, StoreError>>) {
        let snapshotter = self.store.snapshotter();
        let spawned = std::thread::Builder::new()
            .name("past".to_owned())
            .spawn(move || {
                let past = snapshotter.state_at(index);
                // Drop the snapshotter before replying, so that the driver thread, not this thread, closes the log.
                drop(snapshotter);
                let _ = reply.send(past);
            });
        if let Err(error) = spawned {
            tracing::warn!(%error, "failed to spawn the thread for a historical read");
        }
    }

    fn propose(&mut self, proposal: Proposal) {
        let Proposal {
            actor,
            idempotency_key,
            command,
            waiter: waiting,
        } = proposal;
        let monotonic_us = (self.config.monotonic_clock)();
        let stamp_us = self
            .log_clock
            .timestamp_at((self.config.clock)(), monotonic_us);
        let entry = Box::new(Entry {
            stamp_us,
            actor,
            idempotency_key,
            command,
        });
        let token = self.next_token();
        if self.submit(token, waiting, Input::Propose { token, entry }) {
            self.log_clock.advance_to(stamp_us, monotonic_us);
        }
    }

    /// Handles Raft's pending output in order: persists entries, sends messages, applies commands and replies.
    fn pump(&mut self) -> Result<(), FatalError> {
        while let Some(mut effects) = self.unpersisted.take().or_else(|| self.replica.effects()) {
            // 0. A leader may send entries before persisting them, so peers write in parallel.
            let early = std::mem::take(&mut effects.early_messages);
            if !early.is_empty() {
                (self.config.send)(early);
            }
            // 1. Persist, with one fdatasync for the entire batch.
            match self.store.persist(&effects) {
                Ok(()) => {}
                Err(StoreError::Full(reason)) => {
                    let free_bytes = self.store.free_bytes().unwrap_or(0);
                    if self.low_disk_bytes.is_none() {
                        tracing::error!(
                            reason,
                            free_bytes,
                            "the disk is full: rejecting writes until space is freed"
                        );
                    }
                    self.low_disk_bytes = Some(free_bytes);
                    self.unpersisted = Some(effects);
                    self.step_down();
                    return Ok(());
                }
                Err(error) => return Err(FatalError::Store(error)),
            }
            self.log_bytes += effects
                .entries
                .iter()
                .map(|entry| entry.data.len() as u64)
                .sum::<u64>();
            self.snapshot_wanted |= effects.snapshot_needed;
            // 2. Send the remaining messages to peers.
            let messages = std::mem::take(&mut effects.messages);
            if !messages.is_empty() {
                (self.config.send)(messages);
            }
            // 3. Apply the committed entries and reply to their proposers.
            let outcome = self
                .replica
                .persisted(effects)
                .map_err(FatalError::Replica)?;
            let mut replies = Vec::with_capacity(outcome.applied.len());
            for entry in outcome.applied {
                let applied = AppliedCommand {
                    index: entry.index,
                    events: Arc::new(entry.events),
                };
                if let Some(waiting) = entry.token.and_then(|token| self.waiting.remove(&token)) {
                    replies.push((waiting, applied.clone()));
                }
                // Ignore the send error, which only means that there are no subscribers.
                let _ = self.events.send(applied);
            }
            self.applied.send_if_modified(|applied| {
                std::mem::replace(applied, self.replica.applied_index()) != *applied
            });
            for (waiting, applied) in replies {
                let _ = waiting.reply.send(Ok(applied));
            }
            for token in outcome.overwritten {
                self.reject(token, ProposeError::NotLeader { leader: None });
            }
            for token in outcome.unknown {
                self.reject(
                    token,
                    ProposeError::Unknown("this member lost leadership".to_owned()),
                );
            }
            for (token, index) in outcome.reads {
                if let Some(reply) = self.reads.remove(&token) {
                    let _ = reply.send(Ok(index));
                }
            }
            self.publish_role();
        }
        if !self.deferred_inputs.is_empty() {
            for input in std::mem::take(&mut self.deferred_inputs) {
                self.step(input);
            }
            return self.pump();
        }
        self.maybe_snapshot();
        Ok(())
    }

    fn reject(&mut self, token: u64, error: ProposeError) {
        if let Some(waiting) = self.waiting.remove(&token) {
            let _ = waiting.reply.send(Err(error));
        }
    }

    fn publish_role(&mut self) {
        let role = self.replica.role();
        let led_term = (role == Role::Leader).then(|| self.replica.term());
        self.led_term
            .send_if_modified(|last| std::mem::replace(last, led_term) != led_term);
        let changed = self
            .role
            .send_if_modified(|last| std::mem::replace(last, role) != role);
        if !changed {
            return;
        }
        tracing::info!(?role, term = self.replica.term(), "Raft role changed");
        // Advance the log clock, so that a new leader's timestamps never precede those of applied entries.
        let monotonic_us = (self.config.monotonic_clock)();
        let applied_us = self.replica.state().time_us();
        self.log_clock.advance_to(applied_us, monotonic_us);
        if role != Role::Leader {
            for (_, reply) in self.reads.drain() {
                let _ = reply.send(Err(ProposeError::NotLeader { leader: None }));
            }
        }
    }

    fn check_free_space(&mut self) {
        let Ok(free_bytes) = self.store.free_bytes() else {
            return;
        };
        let floor = self.config.min_free_bytes;
        match self.low_disk_bytes {
            None if free_bytes < floor => {
                tracing::error!(
                    free_bytes,
                    floor,
                    "the disk is nearly full: rejecting writes until space is freed"
                );
                self.low_disk_bytes = Some(free_bytes);
            }
            Some(_) if free_bytes >= floor.saturating_add(floor / 4) => {
                tracing::info!(free_bytes, "disk space recovered: accepting writes again");
                self.low_disk_bytes = None;
            }
            Some(_) => self.low_disk_bytes = Some(free_bytes),
            None => {}
        }
    }
}

/// Forwards the raft crate's slog records to tracing.
struct TracingDrain;

impl slog::Drain for TracingDrain {
    type Ok = ();
    type Err = slog::Never;

    fn log(&self, record: &slog::Record<'_>, _: &slog::OwnedKVList) -> Result<(), slog::Never> {
        let message = record.msg();
        match record.level() {
            slog::Level::Critical | slog::Level::Error => {
                tracing::error!(target: "raft", "{message}")
            }
            slog::Level::Warning => tracing::warn!(target: "raft", "{message}"),
            slog::Level::Info | slog::Level::Debug => tracing::debug!(target: "raft", "{message}"),
            slog::Level::Trace => tracing::trace!(target: "raft", "{message}"),
        }
        Ok(())
    }
}

impl Driver {
    fn maybe_snapshot(&mut self) {
        let index = self.replica.applied_index();
        if self.replica.is_sole_voter() && !self.snapshot_wanted {
            // Drop older entries from memory: no peer needs them, and they remain on disk.
            self.replica
                .compact(index.saturating_sub(self.config.keep_entries));
        }
        let entries = index.saturating_sub(self.snapshot_index);
        let due = (entries >= self.config.snapshot_after_entries
            || self.log_bytes >= self.config.snapshot_after_bytes)
            && self.log_bytes >= self.store.last_snapshot_bytes() / 4;
        if !(due || self.snapshot_wanted)
            || self.snapshot_in_progress
            || self.low_disk_bytes.is_some()
        {
            return;
        }
        let snapshotter: Snapshotter = self.store.snapshotter();
        let metadata = self.replica.snapshot_metadata();
        let compact_to = index.saturating_sub(self.config.keep_entries);
        let done = self.self_wakes.clone();
        let spawned = std::thread::Builder::new()
            .name("snapshot".to_owned())
            .spawn(move || {
                let result = snapshotter.create(&metadata, compact_to);
                // Drop the snapshotter before replying, so that the driver thread, not this thread, closes the log.
                drop(snapshotter);
                let _ = done.send(Wakeup::SnapshotSaved { metadata, result });
            });
        match spawned {
            Ok(_) => {
                self.snapshot_in_progress = true;
                self.snapshot_wanted = false;
                self.snapshot_waiters
                    .append(&mut self.next_snapshot_waiters);
                self.snapshot_index = index;
                self.log_bytes = 0;
            }
            Err(error) => tracing::warn!(%error, "failed to spawn the snapshot thread; will retry"),
        }
    }

    fn on_snapshot_done(
        &mut self,
        metadata: &SnapshotMetadata,
        result: Result<u64, StoreError>,
    ) -> Result<(), FatalError> {
        self.snapshot_in_progress = false;
        let index = metadata.index;
        if result.is_ok() {
            for reply in self.snapshot_waiters.drain(..) {
                // Open the file now, before a newer snapshot replaces it.
                let _ = reply.send(open_snapshot(&self.config.directory, index));
            }
        }
        match result {
            // Ignore the local snapshot: a newer snapshot from the leader has replaced the log that it was built from.
            _ if index < self.received_index => {}
            Ok(bytes) => {
                tracing::info!(index, bytes, "snapshot saved, log compacted");
                self.store.record_snapshot(bytes);
                self.replica
                    .compact(index.saturating_sub(self.config.keep_entries));
                let mut snapshot = Snapshot::default();
                snapshot.set_metadata(metadata.clone());
                self.replica.offer_snapshot(snapshot);
            }
            Err(StoreError::Full(reason)) => {
                tracing::warn!(
                    index,
                    reason,
                    "not enough disk space for a snapshot; the log keeps growing"
                );
                // Fail the pending snapshot requests instead of blocking them until disk space is freed.
                for reply in self.snapshot_waiters.drain(..) {
                    let _ = reply.send(Err(StoreError::Full(reason.clone())));
                }
            }
            Err(error) => return Err(FatalError::Store(error)),
        }
        Ok(())
    }
}
