//! People on their way into live members: each waits here until the node's agent comes to lead them in.

use super::convert::key_to_proto;
use super::sessions::AgentSessions;
use platform_proto::agent::{Inward, Outward, VisitRequest, coordinator_message};
use platform_spec::{NodeName, RankKey};
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot};
use tonic::{Status, Streaming};

/// An agent that is connected leads a visitor in at once; it may open a connection for it.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(10);
/// A browser opens a connection for each picture of a page: of those the first is written down, and one of every ten
/// minutes after it.
const PORT_AUDIT_INTERVAL: Duration = Duration::from_secs(600);

/// Both ways of a visit, as the agent opened them.
pub struct ExecStreams {
    /// What comes of it.
    pub outward: Streaming<Outward>,
    /// What the visitor sends. Dropping it ends the visit.
    pub inward: mpsc::Sender<Result<Inward, Status>>,
}

/// Everybody who waits.
#[derive(Clone, Default)]
pub struct ExecSessions(Arc<Mutex<Inner>>);

#[derive(Default)]
struct Inner {
    pending: HashMap<u64, PendingExec>,
    /// Ports that somebody reached, and when that was written down.
    audited_at: HashMap<String, Instant>,
}

struct PendingExec {
    node: NodeName,
    sender: oneshot::Sender<ExecStreams>,
}

impl ExecSessions {
    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Has a node's agent lead somebody into a member, by a request that has a number of its own. `None`: it does not
    /// come.
    pub async fn open(
        &self,
        sessions: &AgentSessions,
        node: &NodeName,
        key: RankKey,
        mut request: VisitRequest,
    ) -> Option<ExecStreams> {
        let (sender, receiver) = oneshot::channel();
        {
            let mut inner = self.inner();
            // Whoever has given up waits no more.
            inner.pending.retain(|_, exec| !exec.sender.is_closed());
            let node = node.clone();
            inner
                .pending
                .insert(request.request, PendingExec { node, sender });
        }
        request.key = Some(key_to_proto(key));
        if !sessions.send(node, coordinator_message::Message::VisitRequest(request)) {
            return None;
        }
        tokio::time::timeout(ATTACH_TIMEOUT, receiver)
            .await
            .ok()?
            .ok()
    }

    /// The node whose agent is to lead this visitor in.
    pub fn node(&self, request: u64) -> Option<NodeName> {
        let inner = self.inner();
        inner.pending.get(&request).map(|exec| exec.node.clone())
    }

    /// The agent has come.
    pub fn attach(&self, request: u64, streams: ExecStreams) {
        let pending = self.inner().pending.remove(&request);
        if let Some(pending) = pending {
            // Whoever waited may have left; then the visit ends as it begins.
            let _ = pending.sender.send(streams);
        }
    }

    /// Whether this was written down a moment ago.
    pub fn was_recently_audited(&self, target: &str) -> bool {
        let mut inner = self.inner();
        inner
            .audited_at
            .retain(|_, at| at.elapsed() < PORT_AUDIT_INTERVAL);
        inner.audited_at.contains_key(target)
    }

    /// It is written down now.
    pub fn mark_audited(&self, target: String) {
        self.inner().audited_at.insert(target, Instant::now());
    }
}
