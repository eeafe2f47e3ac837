//! Pairs exec and port-forward requests with the streams that agents open for them.

use super::convert::key_to_proto;
use super::sessions::AgentSessions;
use platform_proto::agent::{ExecRequest, Inward, Outward, coordinator_message};
use platform_spec::{NodeName, RankKey};
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot};
use tonic::{Status, Streaming};

/// How long to wait for the agent to open an exec session's streams, which may require a new connection.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum time between audit records for a forwarded port. A browser opens many connections per page.
const PORT_AUDIT_INTERVAL: Duration = Duration::from_secs(600);

/// The two streams of an exec session, opened by the agent.
pub struct ExecStreams {
    /// Output from the agent.
    pub outward: Streaming<Outward>,
    /// Input from the client. Dropping the sender ends the session.
    pub inward: mpsc::Sender<Result<Inward, Status>>,
}

/// Exec sessions waiting for their agent to attach.
#[derive(Clone, Default)]
pub struct ExecSessions(Arc<Mutex<Inner>>);

#[derive(Default)]
struct Inner {
    pending: HashMap<u64, PendingExec>,
    /// Time of the last audit record for each forwarded port.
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

    /// Requests an exec session in a rank. The request id must be unique. Returns `None` if the agent is disconnected
    /// or does not attach in time.
    pub async fn open(
        &self,
        sessions: &AgentSessions,
        node: &NodeName,
        key: RankKey,
        mut request: ExecRequest,
    ) -> Option<ExecStreams> {
        let (sender, receiver) = oneshot::channel();
        {
            let mut inner = self.inner();
            // Drop requests whose client is no longer waiting.
            inner.pending.retain(|_, exec| !exec.sender.is_closed());
            let node = node.clone();
            inner
                .pending
                .insert(request.request, PendingExec { node, sender });
        }
        request.key = Some(key_to_proto(key));
        if !sessions.send(node, coordinator_message::Message::ExecRequest(request)) {
            return None;
        }
        tokio::time::timeout(ATTACH_TIMEOUT, receiver)
            .await
            .ok()?
            .ok()
    }

    pub fn node(&self, request: u64) -> Option<NodeName> {
        let inner = self.inner();
        inner.pending.get(&request).map(|exec| exec.node.clone())
    }

    /// Completes a pending request with the agent's streams.
    pub fn attach(&self, request: u64, streams: ExecStreams) {
        let pending = self.inner().pending.remove(&request);
        if let Some(pending) = pending {
            // Ignore a send error: the client has disconnected, and dropping the streams ends the session.
            let _ = pending.sender.send(streams);
        }
    }

    /// Returns whether access to `target` was audited within `PORT_AUDIT_INTERVAL`.
    pub fn was_recently_audited(&self, target: &str) -> bool {
        let mut inner = self.inner();
        inner
            .audited_at
            .retain(|_, at| at.elapsed() < PORT_AUDIT_INTERVAL);
        inner.audited_at.contains_key(target)
    }

    /// Records that access to `target` was just audited.
    pub fn mark_audited(&self, target: String) {
        self.inner().audited_at.insert(target, Instant::now());
    }
}
