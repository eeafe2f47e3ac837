//! In-memory state of agent sessions: connections, heartbeats and log readers. None of it is replicated: it is rebuilt
//! when agents reconnect.

use super::data::DataReports;
use crate::credentials::run_tokens::RunTokens;
use coordinator_core::nodes::AgentIdentity;
use coordinator_scheduler::monitors::idle::Reading;
use platform_proto::agent::{
    CoordinatorMessage, Desired, DeviceSample, LeaseRenewed, LogCancel, LogChunk, LogRequest,
    MemberActivity, Prefetch, Prefetches, coordinator_message,
};
use platform_spec::{
    DATASETS_LEVEL, DeviceId, FEATURE_LEVEL, LaunchOptions, NodeName, PACKAGE_INDEXES_LEVEL,
    RankKey,
};
use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::{Notify, mpsc, watch};
use tonic::Status;

/// Send queue capacity per agent. An agent that fills it is disconnected and resyncs in full, which is cheaper than an
/// unbounded queue.
pub const MESSAGES_IN_FLIGHT: usize = 1_024;
/// Maximum 64 KiB chunks buffered for each reader of a run's log.
const CHUNKS_IN_FLIGHT: usize = 16;
/// How many ranks are remembered as fully uploaded. Large enough that none is forgotten while a caller waits.
const MAX_DRAINED_RANKS: usize = 16_384;

/// Sending half of an agent's session.
pub type AgentSender = mpsc::Sender<Result<CoordinatorMessage, Status>>;

/// A node's latest liveness and telemetry data. Not replicated.
#[derive(Debug, Clone)]
pub struct NodeTelemetry {
    pub last_seen: Instant,
    pub samples: HashMap<String, DeviceSample>,
    /// Arrival time of the samples, by the local wall clock.
    pub sampled_us: u64,
    /// Descriptions of GPU processes that belong to no run.
    pub foreign_processes: Vec<String>,
    /// GPU driver version reported by the agent; empty if there is no driver.
    pub driver_version: String,
}

/// All agent sessions of this coordinator.
#[derive(Clone)]
pub struct AgentSessions {
    shared: Arc<Shared>,
}

struct Shared {
    inner: Mutex<Inner>,
    /// Wakes the lease renewal loop.
    heartbeat_pending: Notify,
    /// Incremented to wake waiting tasks when a session opens or a rank has uploaded all its data.
    changes: watch::Sender<u64>,
    /// Held while reading the state and sending it to agents. See [`AgentSessions::with_send_lock`].
    send_lock: Mutex<()>,
    run_tokens: RunTokens,
    data: DataReports,
}

#[derive(Default)]
struct Inner {
    sessions: HashMap<NodeName, Session>,
    /// Agent that last opened each node's session. Outlives the session, because the agent may still send on its other
    /// connection.
    opened_by: HashMap<NodeName, AgentIdentity>,
    seen: HashMap<NodeName, NodeTelemetry>,
    /// Nodes for which `LoseNode` was proposed but may not be committed yet.
    pending_loss: HashSet<NodeName>,
    readers: HashMap<u64, Reader>,
    /// Latest unacknowledged heartbeat per node.
    heartbeats: HashMap<NodeName, PendingHeartbeat>,
    /// Ended ranks with data still to upload, for each node that has reported them.
    unsent: HashMap<NodeName, BTreeSet<RankKey>>,
    drained: HashSet<(NodeName, RankKey)>,
    /// Each node's last activity report, and when it arrived.
    activity: HashMap<NodeName, (Instant, Vec<MemberActivity>)>,
    drained_order: VecDeque<(NodeName, RankKey)>,
    next_id: u64,
}

struct Session {
    id: u64,
    outgoing: AgentSender,
    feature_level: u32,
    /// The last list sent in this session.
    prefetches: Vec<Prefetch>,
}

#[derive(Clone, Copy)]
struct PendingHeartbeat {
    session: u64,
    sent_boottime_us: u64,
}

struct Reader {
    node: NodeName,
    session: u64,
    chunks: mpsc::Sender<LogChunk>,
}

/// Stream of log chunks from an agent. Dropping it cancels the request.
pub struct LogReader {
    request: u64,
    node: NodeName,
    sessions: AgentSessions,
    chunks: mpsc::Receiver<LogChunk>,
}

impl AgentSessions {
    /// Creates an empty registry that issues run tokens with `run_tokens`.
    pub fn new(run_tokens: RunTokens) -> Self {
        Self {
            shared: Arc::new(Shared {
                inner: Mutex::default(),
                heartbeat_pending: Notify::new(),
                changes: watch::Sender::new(0),
                send_lock: Mutex::new(()),
                run_tokens,
                data: DataReports::default(),
            }),
        }
    }

    /// Tells a node's agent which ranks it should be running, adding their run tokens.
    pub fn send_desired(&self, node: &NodeName, mut desired: Desired) {
        self.shared.run_tokens.issue(&mut desired);
        let level = self.feature_level(node);
        if let Some(level) = level.filter(|level| *level < FEATURE_LEVEL) {
            fail_unsupported_workloads(&mut desired, level);
        }
        self.send(node, coordinator_message::Message::Desired(desired));
    }

    /// Returns the feature level of a node's agent, if it is connected.
    pub fn feature_level(&self, node: &NodeName) -> Option<u32> {
        self.inner()
            .sessions
            .get(node)
            .map(|session| session.feature_level)
    }

    pub fn data(&self) -> &DataReports {
        &self.shared.data
    }

    /// Sends each connected node its list of data sets to fetch, if that has changed. A missing list is empty.
    pub fn send_prefetches(&self, mut lists: HashMap<NodeName, Vec<Prefetch>>) {
        let mut changed = Vec::new();
        for (node, session) in &mut self.inner().sessions {
            let wanted = lists.remove(node).unwrap_or_default();
            if session.prefetches != wanted
                && session.feature_level >= DATASETS_LEVEL
                && self.data().has_reported(node)
            {
                session.prefetches.clone_from(&wanted);
                changed.push((node.clone(), Prefetches { wanted }));
            }
        }
        for (node, list) in changed {
            self.send(&node, coordinator_message::Message::Prefetches(list));
        }
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        // Use the lock even if it is poisoned, because every update leaves the maps consistent.
        self.shared
            .inner
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn notify_watchers(&self) {
        self.shared.changes.send_modify(|count| *count += 1);
    }

    /// Makes reading the state and queueing messages atomic. Otherwise a full update that was read before a placement
    /// but queued after it would make the agent drop the placed run.
    pub fn with_send_lock<R>(&self, read_and_send: impl FnOnce() -> R) -> R {
        let _guard = self
            .shared
            .send_lock
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        read_and_send()
    }

    /// Saves a heartbeat for [`Self::renew_leases`] to acknowledge, replacing the node's previous one.
    pub fn queue_heartbeat(&self, node: &NodeName, session: u64, sent_boottime_us: u64) {
        let beat = PendingHeartbeat {
            session,
            sent_boottime_us,
        };
        self.inner().heartbeats.insert(node.clone(), beat);
        self.shared.heartbeat_pending.notify_one();
    }

    /// Acknowledges heartbeats. `is_leader` is checked after they arrive, so a deposed leader renews no lease.
    pub async fn renew_leases<Check: Future<Output = bool>>(&self, is_leader: impl Fn() -> Check) {
        loop {
            self.shared.heartbeat_pending.notified().await;
            let heartbeats = std::mem::take(&mut self.inner().heartbeats);
            if heartbeats.is_empty() || !is_leader().await {
                continue;
            }
            for (node, beat) in heartbeats {
                if self.is_current(&node, beat.session) {
                    let renewed = LeaseRenewed {
                        sent_boottime_us: beat.sent_boottime_us,
                    };
                    self.send(&node, coordinator_message::Message::LeaseRenewed(renewed));
                }
            }
        }
    }

    /// Ends every session, after this coordinator loses leadership.
    pub fn disconnect_all(&self) {
        let mut inner = self.inner();
        inner.sessions.clear();
        inner.heartbeats.clear();
        inner.pending_loss.clear();
        inner.readers.clear();
        // Clear these records, because they would go stale while agents report to another leader.
        inner.opened_by.clear();
        inner.unsent.clear();
        self.data().clear();
    }

    /// Ends a node's session, so that its agent reconnects and repeats the handshake.
    pub fn end_session(&self, node: &NodeName) {
        self.inner().sessions.remove(node);
    }

    /// Returns the sending half of a node's session, which keeps the stream open until it is dropped.
    pub fn sender(&self, node: &NodeName) -> Option<AgentSender> {
        Some(self.inner().sessions.get(node)?.outgoing.clone())
    }

    /// Returns the nodes that have connected to this coordinator and have not been forgotten.
    pub fn known_nodes(&self) -> Vec<NodeName> {
        self.inner().seen.keys().cloned().collect()
    }

    /// Ends the session and the log streams of a node that has left for good, and frees its records.
    pub fn forget(&self, node: &NodeName) {
        let mut inner = self.inner();
        inner.sessions.remove(node);
        inner.opened_by.remove(node);
        inner.seen.remove(node);
        inner.unsent.remove(node);
        self.data().remove(node);
        inner.readers.retain(|_, reader| reader.node != *node);
        drop(inner);
        self.notify_watchers();
    }

    /// Disconnects a node whose lease has expired, and returns whether it did. The node cannot reconnect until
    /// [`Self::clear_pending_loss`]; otherwise it could be sent a run just as that run is reassigned.
    pub fn disconnect_if_expired(
        &self,
        node: &NodeName,
        is_expired: impl FnOnce(Option<Instant>) -> bool,
    ) -> bool {
        let mut inner = self.inner();
        let is_lost = is_expired(inner.seen.get(node).map(|seen| seen.last_seen));
        if is_lost {
            inner.sessions.remove(node);
            inner.pending_loss.insert(node.clone());
        }
        is_lost
    }

    /// Lets a node reconnect after its lease expired. Its reports then follow any committed `LoseNode` in the Raft log.
    pub fn clear_pending_loss(&self, node: &NodeName) {
        self.inner().pending_loss.remove(node);
    }

    /// Marks a node as alive when its agent connects. Returns `false` if the node is being declared lost.
    pub fn accept_hello(&self, node: &NodeName) -> bool {
        if self.inner().pending_loss.contains(node) {
            return false;
        }
        self.mark_alive(node);
        true
    }

    /// Opens a session, replacing the node's previous one, and returns its id.
    pub fn open(
        &self,
        node: &NodeName,
        agent: &AgentIdentity,
        feature_level: u32,
        outgoing: AgentSender,
    ) -> u64 {
        let mut inner = self.inner();
        self.data().remove(node);
        inner.opened_by.insert(node.clone(), agent.clone());
        inner.next_id += 1;
        let id = inner.next_id;
        inner.sessions.insert(
            node.clone(),
            Session {
                id,
                outgoing,
                feature_level,
                prefetches: Vec::new(),
            },
        );
        drop(inner);
        self.mark_alive(node);
        self.notify_watchers();
        id
    }

    /// Returns whether `agent` opened the node's last session, or `None` if there was none on this coordinator.
    pub fn was_opened_by(&self, node: &NodeName, agent: &AgentIdentity) -> Option<bool> {
        let inner = self.inner();
        inner.opened_by.get(node).map(|opened| opened == agent)
    }

    /// Returns the node's connected agent, if it was last seen no longer than `within` ago.
    pub fn live_agent(&self, node: &NodeName, within: Duration) -> Option<AgentIdentity> {
        let inner = self.inner();
        let last_seen = inner.seen.get(node)?.last_seen;
        let is_live = inner.sessions.contains_key(node) && last_seen.elapsed() <= within;
        inner.opened_by.get(node).filter(|_| is_live).cloned()
    }

    /// Removes an ended session and closes its log streams.
    pub fn close(&self, node: &NodeName, id: u64) {
        let mut inner = self.inner();
        if inner
            .sessions
            .get(node)
            .is_some_and(|session| session.id == id)
        {
            inner.sessions.remove(node);
            self.data().remove(node);
        }
        inner.readers.retain(|_, reader| reader.session != id);
    }

    /// Returns whether `id` is still the node's session.
    pub fn is_current(&self, node: &NodeName, id: u64) -> bool {
        self.inner()
            .sessions
            .get(node)
            .is_some_and(|session| session.id == id)
    }

    /// Updates a node's last-seen time.
    pub fn mark_alive(&self, node: &NodeName) {
        let now = Instant::now();
        self.inner()
            .seen
            .entry(node.clone())
            .and_modify(|seen| seen.last_seen = now)
            .or_insert_with(|| NodeTelemetry {
                last_seen: now,
                samples: HashMap::new(),
                sampled_us: 0,
                foreign_processes: Vec::new(),
                driver_version: String::new(),
            });
    }

    pub fn set_driver_version(&self, node: &NodeName, version: String) {
        if let Some(seen) = self.inner().seen.get_mut(node) {
            seen.driver_version = version;
        }
    }

    pub fn record_telemetry(
        &self,
        node: &NodeName,
        samples: Vec<DeviceSample>,
        foreign_processes: Vec<String>,
    ) {
        if let Some(seen) = self.inner().seen.get_mut(node) {
            seen.samples = samples
                .into_iter()
                .map(|sample| (sample.device.clone(), sample))
                .collect();
            seen.sampled_us = coordinator_driver::now_us();
            seen.foreign_processes = foreign_processes;
        }
    }

    pub fn set_activity(&self, node: &NodeName, ranks: Vec<MemberActivity>) {
        self.inner()
            .activity
            .insert(node.clone(), (Instant::now(), ranks));
    }

    /// Returns the activity reports received within `max_age`.
    pub fn activity(&self, max_age: Duration) -> Vec<(NodeName, Vec<MemberActivity>)> {
        let mut inner = self.inner();
        inner.activity.retain(|_, (at, _)| at.elapsed() <= max_age);
        let reports = inner.activity.iter();
        reports
            .map(|(node, (_, ranks))| (node.clone(), ranks.clone()))
            .collect()
    }

    /// Returns the device readings received after `after_us`. Skips a device that several connected nodes report,
    /// because an ephemeral agent could claim another tenant's GPU and report it as idle.
    pub fn readings_after(&self, after_us: u64) -> Vec<(DeviceId, Reading)> {
        let inner = self.inner();
        let connected = inner
            .sessions
            .keys()
            .filter_map(|node| inner.seen.get(node));
        let mut reported = HashSet::new();
        let devices = connected.flat_map(|seen| seen.samples.keys().map(String::as_str));
        let ambiguous: HashSet<&str> = devices.filter(|id| !reported.insert(*id)).collect();
        let fresh = inner
            .seen
            .values()
            .filter(|seen| seen.sampled_us > after_us);
        fresh
            .flat_map(|seen| {
                seen.samples.values().map(|sample| {
                    let reading = Reading {
                        at_us: seen.sampled_us,
                        used_percent: sample.utilization_percent,
                        memory_used_mib: sample.memory_used_mib,
                    };
                    (DeviceId(sample.device.as_str().into()), reading)
                })
            })
            .filter(|(device, _)| !ambiguous.contains(&*device.0))
            .collect()
    }

    /// Returns the mean utilization of `devices` in percent, or `None` if none has a reading.
    pub fn busy_percent(&self, devices: &[(NodeName, DeviceId)]) -> Option<f64> {
        let inner = self.inner();
        let percents = devices.iter().filter_map(|(node, device)| {
            let sample = inner.seen.get(node)?.samples.get(&*device.0)?;
            sample.utilization_percent
        });
        let (sum, count) = percents.fold((0.0, 0_u32), |(sum, count), percent| {
            (sum + percent, count + 1)
        });
        (count > 0).then(|| sum / f64::from(count))
    }

    /// Returns the latest data received from a node since this coordinator started.
    pub fn node_telemetry(&self, node: &NodeName) -> Option<NodeTelemetry> {
        self.inner().seen.get(node).cloned()
    }

    pub fn last_seen_at(&self, node: &NodeName) -> Option<Instant> {
        self.inner().seen.get(node).map(|seen| seen.last_seen)
    }

    /// Queues a message for a node and returns whether that succeeded. Disconnects an agent whose queue is full.
    pub fn send(&self, node: &NodeName, message: coordinator_message::Message) -> bool {
        let mut inner = self.inner();
        let Some(session) = inner.sessions.get(node) else {
            return false;
        };
        let message = CoordinatorMessage {
            message: Some(message),
        };
        let is_sent = session.outgoing.try_send(Ok(message)).is_ok();
        if !is_sent {
            tracing::warn!(%node, "agent send queue is full or closed; disconnecting");
            inner.sessions.remove(node);
        }
        is_sent
    }

    /// Requests a rank's log from a node. Returns `None` if the node is disconnected.
    pub fn read_log(
        &self,
        node: &NodeName,
        key: RankKey,
        offset: u64,
        follow: bool,
    ) -> Option<LogReader> {
        let (sender, chunks) = mpsc::channel(CHUNKS_IN_FLIGHT);
        let mut inner = self.inner();
        let session = inner.sessions.get(node)?.id;
        inner.next_id += 1;
        let request = inner.next_id;
        inner.readers.insert(
            request,
            Reader {
                node: node.clone(),
                session,
                chunks: sender,
            },
        );
        drop(inner);
        let key = Some(super::convert::key_to_proto(key));
        self.send(
            node,
            coordinator_message::Message::LogRequest(LogRequest {
                request,
                key,
                offset,
                follow,
            }),
        );
        Some(LogReader {
            request,
            node: node.clone(),
            sessions: self.clone(),
            chunks,
        })
    }

    /// Forwards a chunk to its reader without blocking, because the session also carries heartbeats. A reader whose
    /// queue is full is dropped, and resumes from its last offset.
    pub fn forward_log_chunk(&self, node: &NodeName, session: u64, chunk: LogChunk) {
        let (request, last) = (chunk.request, chunk.end);
        let mut inner = self.inner();
        let reader = inner.readers.get(&request);
        let Some(reader) = reader.filter(|reader| reader.session == session) else {
            return;
        };
        let is_lagging = reader.chunks.try_send(chunk).is_err();
        if is_lagging || last {
            inner.readers.remove(&request);
        }
        drop(inner);
        if is_lagging && !last {
            self.send(
                node,
                coordinator_message::Message::LogCancel(LogCancel { request }),
            );
        }
    }

    /// Records that these ranks have ended and that the node is uploading their remaining data.
    pub fn mark_ended(&self, node: &NodeName, keys: impl IntoIterator<Item = RankKey>) {
        let mut inner = self.inner();
        let keys: Vec<_> = keys
            .into_iter()
            .filter(|key| !inner.drained.contains(&(node.clone(), *key)))
            .collect();
        inner.unsent.entry(node.clone()).or_default().extend(keys);
    }

    /// Replaces the set of a node's ended ranks with data still to upload.
    pub fn set_unsent(&self, node: &NodeName, keys: impl IntoIterator<Item = RankKey>) {
        let keys = keys.into_iter().collect();
        self.inner().unsent.insert(node.clone(), keys);
    }

    /// Returns a node's ended ranks with data still to upload, or `None` before its first report.
    pub fn unsent_on(&self, node: &NodeName) -> Option<BTreeSet<RankKey>> {
        self.inner().unsent.get(node).cloned()
    }

    /// Returns whether an ended rank has data still to upload, or `None` before the node's first report.
    pub fn has_unsent(&self, key: RankKey, node: &NodeName) -> Option<bool> {
        let inner = self.inner();
        inner.unsent.get(node).map(|unsent| unsent.contains(&key))
    }

    /// Records that all data of a rank has been uploaded.
    pub fn mark_drained(&self, node: &NodeName, key: RankKey) {
        let mut inner = self.inner();
        if let Some(unsent) = inner.unsent.get_mut(node) {
            unsent.remove(&key);
        }
        if inner.drained.insert((node.clone(), key)) {
            inner.drained_order.push_back((node.clone(), key));
            if inner.drained_order.len() > MAX_DRAINED_RANKS
                && let Some(oldest) = inner.drained_order.pop_front()
            {
                inner.drained.remove(&oldest);
            }
        }
        drop(inner);
        self.notify_watchers();
    }

    /// Returns a receiver that is notified when a session opens or a rank has uploaded all its data.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.shared.changes.subscribe()
    }
}

impl LogReader {
    /// Returns the next chunk, or `None` if the stream was closed.
    pub async fn next(&mut self) -> Option<LogChunk> {
        self.chunks.recv().await
    }
}

impl Drop for LogReader {
    fn drop(&mut self) {
        if self
            .sessions
            .inner()
            .readers
            .remove(&self.request)
            .is_some()
        {
            self.sessions.send(
                &self.node,
                coordinator_message::Message::LogCancel(LogCancel {
                    request: self.request,
                }),
            );
        }
    }
}

/// Makes an older agent fail runs whose options it would silently ignore. The reason is appended to the requirements
/// path, so the agent cannot find the file and quotes the path in its error.
fn fail_unsupported_workloads(desired: &mut Desired, level: u32) {
    let workloads = desired.upsert.iter_mut();
    for workload in workloads.filter_map(|assignment| assignment.workload.as_mut()) {
        let path = &mut workload.requirements_path;
        let uses_indexes = !workload.package_indexes.is_empty() && !path.is_empty();
        let launch = LaunchOptions::from_wire(&workload.launch).unwrap_or_default();
        if uses_indexes && level < PACKAGE_INDEXES_LEVEL {
            path.push_str(": the policy restricts packages to specific package indexes, and this node's agent is too old \
             to enforce that");
        } else if level < launch.feature_level() {
            path.push_str(": this node's agent is too old for the run's options");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use platform_proto::agent::{Assignment, Workload};
    use platform_spec::RunId;

    fn key(run: u64) -> RankKey {
        RankKey {
            run: RunId(run),
            attempt: 1,
            member: 0,
        }
    }

    #[test]
    fn node_reports_determine_which_runs_still_have_unsent_data() {
        let sessions = AgentSessions::new(RunTokens::new("a key"));
        let node = NodeName::new("node-1").expect("valid name");
        assert_eq!(sessions.has_unsent(key(1), &node), None, "no report yet");
        // The agent tells a new leader about unsent data of a run that ended before the election.
        sessions.set_unsent(&node, [key(1)]);
        assert_eq!(sessions.has_unsent(key(1), &node), Some(true));
        assert_eq!(sessions.has_unsent(key(2), &node), Some(false));
        sessions.mark_ended(&node, [key(2)]);
        sessions.mark_drained(&node, key(1));
        assert_eq!(sessions.has_unsent(key(1), &node), Some(false));
        assert_eq!(sessions.has_unsent(key(2), &node), Some(true));
        assert_eq!(sessions.unsent_on(&node), Some(BTreeSet::from([key(2)])));
        // A duplicate end report arrives after all of the rank's data was uploaded.
        sessions.mark_ended(&node, [key(1)]);
        assert_eq!(sessions.has_unsent(key(1), &node), Some(false));
        // The session dropped before the agent could report that it had uploaded all data of run 2.
        sessions.set_unsent(&node, []);
        assert_eq!(sessions.has_unsent(key(2), &node), Some(false));
        sessions.disconnect_all();
        assert_eq!(sessions.has_unsent(key(2), &node), None);
    }

    #[test]
    fn ignores_readings_of_a_device_that_two_nodes_report() {
        let sessions = AgentSessions::new(RunTokens::new("a key"));
        let agent = AgentIdentity {
            credential: String::new(),
            key_hash: None,
        };
        let nodes = ["owner", "other"].map(|name| NodeName::new(name).expect("valid name"));
        for node in &nodes {
            sessions.open(node, &agent, FEATURE_LEVEL, mpsc::channel(1).0);
            sessions.record_telemetry(node, vec![DeviceSample::default()], Vec::new());
        }
        assert!(sessions.readings_after(0).is_empty());
        sessions.forget(&nodes[1]);
        assert_eq!(sessions.readings_after(0).len(), 1);
    }

    #[test]
    fn old_agent_fails_runs_with_unsupported_options() {
        let sessions = AgentSessions::new(RunTokens::new("a key"));
        let agent = AgentIdentity {
            credential: "token-1".to_owned(),
            key_hash: None,
        };
        let sent_path = |level: u32, index: Option<&str>, shm_size_mib| {
            let node = NodeName::new("node-1").expect("valid name");
            let (outgoing, mut sent) = mpsc::channel(1);
            sessions.open(&node, &agent, level, outgoing);
            let workload = Workload {
                requirements_path: "own.txt".to_owned(),
                package_indexes: index
                    .map(|url| ("acme-*".to_owned(), url.to_owned()))
                    .into_iter()
                    .collect(),
                launch: LaunchOptions {
                    shm_size_mib,
                    ..LaunchOptions::default()
                }
                .to_wire(),
                ..Workload::default()
            };
            let assignment = Assignment {
                workload: Some(workload),
                ..Assignment::default()
            };
            let desired = Desired {
                upsert: vec![assignment],
                ..Desired::default()
            };
            sessions.send_desired(&node, desired);
            let message = sent
                .try_recv()
                .expect("message should be queued")
                .expect("message should not be an error")
                .message;
            let Some(coordinator_message::Message::Desired(desired)) = message else {
                panic!("{message:?}");
            };
            let workload = desired.upsert[0].workload.clone();
            workload.expect("workload should be set").requirements_path
        };
        let index = Some("https://packages.example/simple");
        assert_eq!(sent_path(FEATURE_LEVEL, index, Some(1)), "own.txt");
        assert_eq!(sent_path(0, None, None), "own.txt");
        for (rejected, prefix) in [
            (sent_path(0, index, None), "own.txt: the policy"),
            (sent_path(0, None, Some(1)), "own.txt: this node's agent"),
        ] {
            // 255 bytes is the maximum file name length.
            assert!(
                rejected.starts_with(prefix) && rejected.len() < 255,
                "{rejected}"
            );
        }
    }
}
