//! People on their way into live members: each waits here until the node's agent comes to lead them in.

use super::convert::key_to_proto;
use super::sessions::Hub;
use platform_proto::agent::{Inward, Outward, VisitRequest, coordinator_message};
use platform_spec::{MemberKey, NodeName};
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot};
use tonic::{Status, Streaming};

/// An agent that is connected leads a visitor in at once; it may open a connection for it.
const LED_IN_WITHIN: Duration = Duration::from_secs(10);
/// A browser opens a connection for each picture of a page: of those the first is written down, and one of every ten
/// minutes after it.
const REACHED_ANEW_AFTER: Duration = Duration::from_secs(600);

/// Both ways of a visit, as the agent opened them.
pub struct Visit {
    /// What comes of it.
    pub outward: Streaming<Outward>,
    /// What the visitor sends. Dropping it ends the visit.
    pub inward: mpsc::Sender<Result<Inward, Status>>,
}

/// Everybody who waits.
#[derive(Clone, Default)]
pub struct Visits(Arc<Mutex<Inner>>);

#[derive(Default)]
struct Inner {
    awaited: HashMap<u64, Awaited>,
    /// Ports that somebody reached, and when that was written down.
    reached: HashMap<String, Instant>,
}

struct Awaited {
    node: NodeName,
    led_in: oneshot::Sender<Visit>,
}

impl Visits {
    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Has a node's agent lead somebody into a member, by a request that has a number of its own. `None`: it does not
    /// come.
    pub async fn lead_in(
        &self,
        hub: &Hub,
        node: &NodeName,
        key: MemberKey,
        mut request: VisitRequest,
    ) -> Option<Visit> {
        let (led_in, waiting) = oneshot::channel();
        {
            let mut inner = self.inner();
            // Whoever has given up waits no more.
            inner.awaited.retain(|_, one| !one.led_in.is_closed());
            let node = node.clone();
            inner
                .awaited
                .insert(request.request, Awaited { node, led_in });
        }
        request.key = Some(key_to_proto(key));
        if !hub.send(node, coordinator_message::Message::VisitRequest(request)) {
            return None;
        }
        tokio::time::timeout(LED_IN_WITHIN, waiting)
            .await
            .ok()?
            .ok()
    }

    /// The node whose agent is to lead this visitor in.
    pub fn node(&self, request: u64) -> Option<NodeName> {
        let inner = self.inner();
        inner.awaited.get(&request).map(|one| one.node.clone())
    }

    /// The agent has come.
    pub fn led_in(&self, request: u64, visit: Visit) {
        let awaited = self.inner().awaited.remove(&request);
        if let Some(awaited) = awaited {
            // Whoever waited may have left; then the visit ends as it begins.
            let _ = awaited.led_in.send(visit);
        }
    }

    /// Whether this was written down a moment ago.
    pub fn is_reached(&self, what: &str) -> bool {
        let mut inner = self.inner();
        inner
            .reached
            .retain(|_, at| at.elapsed() < REACHED_ANEW_AFTER);
        inner.reached.contains_key(what)
    }

    /// It is written down now.
    pub fn reached(&self, what: String) {
        self.inner().reached.insert(what, Instant::now());
    }
}
