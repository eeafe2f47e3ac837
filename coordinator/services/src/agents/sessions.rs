//! Agents' sessions as the coordinator holds them: who is connected, when they were heard, and the
//! log readers waiting for their answers. Nothing here is replicated; all of it is rebuilt when
//! agents reconnect.

use crate::credentials::run_tokens::RunTokens;
use coordinator_core::nodes::AgentIdentity;
use coordinator_scheduler::monitors::idle::Reading;
use platform_proto::agent::{
    CoordinatorMessage, Desired, DeviceSample, LeaseRenewed, LogCancel, LogChunk, LogRequest,
    MemberActivity, coordinator_message,
};
use platform_spec::{
    DeviceId, FEATURE_LEVEL, LaunchOptions, NodeName, PACKAGE_INDEXES_LEVEL, RankKey,
};
use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::{Notify, mpsc, watch};
use tonic::Status;

/// Messages waiting for one agent. An agent that does not read so many is cut off and comes back
/// with a full exchange, which is cheaper than an unbounded queue.
pub const MESSAGES_IN_FLIGHT: usize = 1_024;
/// Chunks of 64 KiB waiting for one reader of a log.
const CHUNKS_IN_FLIGHT: usize = 16;
/// Ended members remembered as drained: more than can end within the bound that anybody waits.
const MAX_DRAINED_RANKS: usize = 16_384;

/// What goes to an agent.
pub type AgentSender = mpsc::Sender<Result<CoordinatorMessage, Status>>;

/// What was last heard of a node, outside the replicated state.
#[derive(Debug, Clone)]
pub struct NodeTelemetry {
    /// When.
    pub last_seen: Instant,
    /// Newest sample by device.
    pub samples: HashMap<String, DeviceSample>,
    /// When they came, by this machine's clock.
    pub sampled_us: u64,
    /// Processes on its devices that no run of ours owns, in words.
    pub foreign_processes: Vec<String>,
    /// Version of its driver, as the agent says it; empty without one.
    pub driver_version: String,
}

/// Every session of this coordinator.
#[derive(Clone)]
pub struct AgentSessions {
    shared: Arc<Shared>,
}

struct Shared {
    inner: Mutex<Inner>,
    /// Told when a heartbeat waits for its answer.
    heartbeat_pending: Notify,
    /// Counts sessions opened and members drained, so that waiters look again.
    changes: watch::Sender<u64>,
    /// Held from reading the state until what it says is queued for the agents.
    send_lock: Mutex<()>,
    run_tokens: RunTokens,
}

#[derive(Default)]
struct Inner {
    sessions: HashMap<NodeName, Session>,
    /// The agent that last opened a node's session; kept when that ends, for what it still sends on its other
    /// connection.
    opened_by: HashMap<NodeName, AgentIdentity>,
    seen: HashMap<NodeName, NodeTelemetry>,
    /// Nodes whose loss is proposed, and maybe not in the log yet.
    pending_loss: HashSet<NodeName>,
    readers: HashMap<u64, Reader>,
    /// Heartbeats that nobody has answered, with the session on which they came.
    heartbeats: HashMap<NodeName, PendingHeartbeat>,
    /// For each node that has said so: its ended members of which it has something to send.
    unsent: HashMap<NodeName, BTreeSet<RankKey>>,
    drained: HashSet<RankKey>,
    /// The last report of each node, and when it arrived.
    activity: HashMap<NodeName, (Instant, Vec<MemberActivity>)>,
    drained_order: VecDeque<RankKey>,
    next_id: u64,
}

struct Session {
    id: u64,
    outgoing: AgentSender,
    /// Of its agent.
    feature_level: u32,
}

#[derive(Clone, Copy)]
struct PendingHeartbeat {
    session: u64,
    sent_boottime_us: u64,
}

struct Reader {
    session: u64,
    chunks: mpsc::Sender<LogChunk>,
}

/// Chunks of one log, as they come. Dropping it tells the agent to stop.
pub struct LogReader {
    request: u64,
    node: NodeName,
    sessions: AgentSessions,
    chunks: mpsc::Receiver<LogChunk>,
}

impl AgentSessions {
    /// Without a session yet; runs are given tokens of these.
    pub fn new(run_tokens: RunTokens) -> Self {
        Self {
            shared: Arc::new(Shared {
                inner: Mutex::default(),
                heartbeat_pending: Notify::new(),
                changes: watch::Sender::new(0),
                send_lock: Mutex::new(()),
                run_tokens,
            }),
        }
    }

    /// Tells a node's agent what should run there.
    pub fn send_desired(&self, node: &NodeName, mut desired: Desired) {
        self.shared.run_tokens.issue(&mut desired);
        let level = self
            .inner()
            .sessions
            .get(node)
            .map(|session| session.feature_level);
        if let Some(level) = level.filter(|level| *level < FEATURE_LEVEL) {
            fail_unsupported_workloads(&mut desired, level);
        }
        self.send(node, coordinator_message::Message::Desired(desired));
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        // Every update below leaves the maps whole, so a panic elsewhere does not spoil them.
        self.shared
            .inner
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn notify_watchers(&self) {
        self.shared.changes.send_modify(|count| *count += 1);
    }

    /// Reads the state and queues what it says as one step. A full list of wishes that was read before
    /// a placement and queued behind it would tell the agent to let the placed run go.
    pub fn with_send_lock<R>(&self, read_and_send: impl FnOnce() -> R) -> R {
        let _guard = self
            .shared
            .send_lock
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        read_and_send()
    }

    /// An agent asks for its lease to be renewed. Of several such questions the newest is answered.
    pub fn queue_heartbeat(&self, node: &NodeName, session: u64, sent_boottime_us: u64) {
        let beat = PendingHeartbeat {
            session,
            sent_boottime_us,
        };
        self.inner().heartbeats.insert(node.clone(), beat);
        self.shared.heartbeat_pending.notify_one();
    }

    /// Renews leases as long as `leads` says so. It is asked after the heartbeats came, so that a
    /// leader that was replaced without knowing it renews nothing.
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

    /// Ends every session: this coordinator does not lead any more.
    pub fn disconnect_all(&self) {
        let mut inner = self.inner();
        inner.sessions.clear();
        inner.heartbeats.clear();
        inner.pending_loss.clear();
        inner.readers.clear();
        // Whoever leads meanwhile hears what becomes of it.
        inner.opened_by.clear();
        inner.unsent.clear();
    }

    /// Ends a node's session: its agent comes back with hello.
    pub fn end_session(&self, node: &NodeName) {
        self.inner().sessions.remove(node);
    }

    /// Ends the session of a node that is to be declared lost, and greets it no more until
    /// [`Self::clear_pending_loss`]: else it could be told of a run in the moment in which another node is
    /// given it. Nothing happens, and the answer is no, when the node was heard after all.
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

    /// What a node says from now on comes after its loss in the log, if that is there at all.
    pub fn clear_pending_loss(&self, node: &NodeName) {
        self.inner().pending_loss.remove(node);
    }

    /// An agent says hello, which is a sign of life; no: its node is being declared lost.
    pub fn accept_hello(&self, node: &NodeName) -> bool {
        if self.inner().pending_loss.contains(node) {
            return false;
        }
        self.mark_alive(node);
        true
    }

    /// A new session of a node, opened by this agent; an older one of the same node ends.
    pub fn open(
        &self,
        node: &NodeName,
        agent: &AgentIdentity,
        feature_level: u32,
        outgoing: AgentSender,
    ) -> u64 {
        let mut inner = self.inner();
        inner.opened_by.insert(node.clone(), agent.clone());
        inner.next_id += 1;
        let id = inner.next_id;
        inner.sessions.insert(
            node.clone(),
            Session {
                id,
                outgoing,
                feature_level,
            },
        );
        drop(inner);
        self.mark_alive(node);
        self.notify_watchers();
        id
    }

    /// Whether this agent opened the node's last session; absent before the node has opened one here.
    pub fn was_opened_by(&self, node: &NodeName, agent: &AgentIdentity) -> Option<bool> {
        let inner = self.inner();
        inner.opened_by.get(node).map(|opened| opened == agent)
    }

    /// The agent whose session this node has, if it was heard within this time.
    pub fn live_agent(&self, node: &NodeName, within: Duration) -> Option<AgentIdentity> {
        let inner = self.inner();
        let last_seen = inner.seen.get(node)?.last_seen;
        let is_live = inner.sessions.contains_key(node) && last_seen.elapsed() <= within;
        inner.opened_by.get(node).filter(|_| is_live).cloned()
    }

    /// A session has ended. Readers of its logs see their stream break.
    pub fn close(&self, node: &NodeName, id: u64) {
        let mut inner = self.inner();
        if inner
            .sessions
            .get(node)
            .is_some_and(|session| session.id == id)
        {
            inner.sessions.remove(node);
        }
        inner.readers.retain(|_, reader| reader.session != id);
    }

    /// Whether this is still the node's session.
    pub fn is_current(&self, node: &NodeName, id: u64) -> bool {
        self.inner()
            .sessions
            .get(node)
            .is_some_and(|session| session.id == id)
    }

    /// The agent gave a sign of life.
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

    /// What runs the devices of a node that has said hello.
    pub fn set_driver_version(&self, node: &NodeName, version: String) {
        if let Some(seen) = self.inner().seen.get_mut(node) {
            seen.driver_version = version;
        }
    }

    /// New telemetry of a node.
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

    /// Replaces what a node has reported about the activity of its members.
    pub fn set_activity(&self, node: &NodeName, ranks: Vec<MemberActivity>) {
        self.inner()
            .activity
            .insert(node.clone(), (Instant::now(), ranks));
    }

    /// The activity that nodes have reported within `max_age`.
    pub fn activity(&self, max_age: Duration) -> Vec<(NodeName, Vec<MemberActivity>)> {
        let mut inner = self.inner();
        inner.activity.retain(|_, (at, _)| at.elapsed() <= max_age);
        let reports = inner.activity.iter();
        reports
            .map(|(node, (_, ranks))| (node.clone(), ranks.clone()))
            .collect()
    }

    /// What devices were read as, by whatever came after this moment.
    pub fn readings_after(&self, after_us: u64) -> Vec<(DeviceId, Reading)> {
        let inner = self.inner();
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
            .collect()
    }

    /// How busy these devices are, in percent on average; absent: of none it is known.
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

    /// What was last heard of a node since this coordinator started.
    pub fn node_telemetry(&self, node: &NodeName) -> Option<NodeTelemetry> {
        self.inner().seen.get(node).cloned()
    }

    /// When a node was last heard.
    pub fn last_seen_at(&self, node: &NodeName) -> Option<Instant> {
        self.inner().seen.get(node).map(|seen| seen.last_seen)
    }

    /// Sends to a node, and says whether it is connected. An agent that has fallen too far behind is cut off.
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

    /// Asks a node for a member's log. `None` when it is not connected.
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

    /// A chunk came. Never waits: a session also carries heartbeats, and must not stand still for a
    /// slow terminal. A reader whose chunks pile up is cut off; it keeps what it has and asks again
    /// from there.
    pub fn forward_log_chunk(&self, node: &NodeName, chunk: LogChunk) {
        let (request, last) = (chunk.request, chunk.end);
        let mut inner = self.inner();
        let Some(reader) = inner.readers.get(&request) else {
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

    /// These members of a node have ended, and it sends what is left of what they recorded.
    pub fn mark_ended(&self, node: &NodeName, keys: impl IntoIterator<Item = RankKey>) {
        let mut inner = self.inner();
        let keys: Vec<_> = keys
            .into_iter()
            .filter(|key| !inner.drained.contains(key))
            .collect();
        inner.unsent.entry(node.clone()).or_default().extend(keys);
    }

    /// All of a node's ended members of which it has something to send.
    pub fn set_unsent(&self, node: &NodeName, keys: impl IntoIterator<Item = RankKey>) {
        let keys = keys.into_iter().collect();
        self.inner().unsent.insert(node.clone(), keys);
    }

    /// The ended members of which a node has something to send; absent: it has not said so here yet.
    pub fn unsent_on(&self, node: &NodeName) -> Option<BTreeSet<RankKey>> {
        self.inner().unsent.get(node).cloned()
    }

    /// Whether a node has something to send of what this ended member recorded; absent: it has not said so here yet.
    pub fn has_unsent(&self, key: RankKey, node: &NodeName) -> Option<bool> {
        let inner = self.inner();
        inner.unsent.get(node).map(|unsent| unsent.contains(&key))
    }

    /// Everything a member recorded has been relayed.
    pub fn mark_drained(&self, key: RankKey) {
        let mut inner = self.inner();
        for unsent in inner.unsent.values_mut() {
            unsent.remove(&key);
        }
        if inner.drained.insert(key) {
            inner.drained_order.push_back(key);
            if inner.drained_order.len() > MAX_DRAINED_RANKS
                && let Some(oldest) = inner.drained_order.pop_front()
            {
                inner.drained.remove(&oldest);
            }
        }
        drop(inner);
        self.notify_watchers();
    }

    /// Told whenever a session opens.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.shared.changes.subscribe()
    }
}

impl LogReader {
    /// The next chunk; `None` when the session broke.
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

/// Has an agent of an earlier release refuse runs that it would start in another way than they ask for, because it does
/// not read these fields: it looks for a list of packages of this name, finds none, and names it in its message.
fn fail_unsupported_workloads(desired: &mut Desired, level: u32) {
    let workloads = desired.upsert.iter_mut();
    for workload in workloads.filter_map(|assignment| assignment.workload.as_mut()) {
        let path = &mut workload.requirements_path;
        let uses_indexes = !workload.package_indexes.is_empty() && !path.is_empty();
        let launch = LaunchOptions::from_wire(&workload.launch).unwrap_or_default();
        if uses_indexes && level < PACKAGE_INDEXES_LEVEL {
            path.push_str(": the policy binds packages to indexes, and this node's agent is too old to enforce that");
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
    fn tracks_unsent_ranks_from_node_reports() {
        let sessions = AgentSessions::new(RunTokens::new("a key"));
        let node = NodeName::new("node-1").expect("valid name");
        assert_eq!(sessions.has_unsent(key(1), &node), None, "no report yet");
        // A leader that took over hears of runs that ended before.
        sessions.set_unsent(&node, [key(1)]);
        assert_eq!(sessions.has_unsent(key(1), &node), Some(true));
        assert_eq!(sessions.has_unsent(key(2), &node), Some(false));
        sessions.mark_ended(&node, [key(2)]);
        sessions.mark_drained(key(1));
        assert_eq!(sessions.has_unsent(key(1), &node), Some(false));
        assert_eq!(sessions.has_unsent(key(2), &node), Some(true));
        assert_eq!(sessions.unsent_on(&node), Some(BTreeSet::from([key(2)])));
        // An end that is reported again after all was sent.
        sessions.mark_ended(&node, [key(1)]);
        assert_eq!(sessions.has_unsent(key(1), &node), Some(false));
        // Of that the agent could not tell: the session broke.
        sessions.set_unsent(&node, []);
        assert_eq!(sessions.has_unsent(key(2), &node), Some(false));
        sessions.disconnect_all();
        assert_eq!(sessions.has_unsent(key(2), &node), None);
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
            // The longest name of a file.
            assert!(
                rejected.starts_with(prefix) && rejected.len() < 255,
                "{rejected}"
            );
        }
    }
}
