//! What every request of a gateway shares.

use crate::GatewayConfig;
use crate::coordinator::Coordinator;
use crate::core::{Allowance, Asked, Callers, Routing, Way, numbered_request_id};
use crate::rejection::Refusal;
use crate::upstream::pool::{Endpoint, Lines};
use http::HeaderValue;
use platform_proto::http::RouteTable;
use platform_transport::Identity;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

/// Requests that wait at once for a first replica. More would only hold memory for models that are not there.
const MOST_WAITING: usize = 1_024;
/// Tokens that the coordinator is asked for at once. Whoever waits behind them mostly finds the answer there.
const MOST_ASKED_FOR: usize = 8;

/// Everything behind the door.
pub struct Shared {
    /// How it was started.
    pub config: GatewayConfig,
    /// Which gateway this is: made up at each start.
    pub name: String,
    /// Where people reach it.
    pub url: String,
    /// The way to the coordinator.
    pub coordinator: Coordinator,
    /// What nodes are shown, once there is a certificate.
    pub identity: OnceLock<Arc<Identity>>,
    /// What each tenant may send, where there is a limit.
    allowance: Option<Mutex<Allowance>>,
    /// Whether any version sees copies, which most gateways need not ask for with each request.
    has_shadows: AtomicBool,
    /// Turned at each new table.
    pub tables: watch::Sender<u64>,
    /// Room for requests that wait for a replica.
    pub waiting: Semaphore,
    /// Room for questions about tokens.
    pub asking: Semaphore,
    /// Room for requests that wait to learn whether their token is good.
    pub unidentified: Semaphore,
    /// Room for requests with a good token. Each may need a connection to a replica, and so a file.
    admitted: Arc<Semaphore>,
    routing: Mutex<Routing<Arc<Lines>>>,
    callers: Mutex<Callers>,
    began: Instant,
    requests: AtomicU64,
    leaves: AtomicBool,
}

impl Shared {
    /// Nothing is known yet.
    pub fn new(config: GatewayConfig, coordinator: Coordinator, name: String, url: String) -> Self {
        let allowance = config.requests_per_second.map(Allowance::new);
        let most_requests = config.most_requests as usize;
        Self {
            config,
            name,
            url,
            coordinator,
            identity: OnceLock::new(),
            allowance: allowance.map(Mutex::new),
            has_shadows: AtomicBool::new(false),
            tables: watch::Sender::new(0),
            waiting: Semaphore::new(MOST_WAITING),
            asking: Semaphore::new(MOST_ASKED_FOR),
            unidentified: Semaphore::new(most_requests),
            admitted: Arc::new(Semaphore::new(most_requests)),
            routing: Mutex::default(),
            callers: Mutex::default(),
            began: Instant::now(),
            requests: AtomicU64::new(0),
            leaves: AtomicBool::new(false),
        }
    }

    /// The time by which the core decides.
    pub fn now_us(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    /// Where requests go. Held for as long as a choice takes, and never while anything is waited for.
    pub fn routing(&self) -> MutexGuard<'_, Routing<Arc<Lines>>> {
        self.routing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Who may call.
    pub fn callers(&self) -> MutexGuard<'_, Callers> {
        self.callers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends requests by this table from now on.
    pub fn follow(&self, table: RouteTable) {
        let mut routing = self.routing();
        routing.follow(table, |replica| {
            let endpoint = Endpoint::read(&replica.endpoint, self.identity.get());
            if endpoint.is_none() {
                // A newer coordinator may know kinds that this gateway does not: the others go on.
                tracing::warn!(
                    replica = replica.id,
                    endpoint = replica.endpoint,
                    "no way to this replica"
                );
            }
            endpoint.map(Lines::to)
        });
        self.has_shadows
            .store(routing.has_shadows(), Ordering::Relaxed);
        drop(routing);
        self.tables.send_modify(|count| *count += 1);
    }

    /// Who is to see a copy of this request, if anybody.
    pub fn shadow(&self, asked: &Asked<'_>) -> Option<Way<Arc<Lines>>> {
        let has_any = self.has_shadows.load(Ordering::Relaxed);
        has_any.then(|| self.routing().shadow(asked, self.now_us()))?
    }

    /// Takes a request out of what its tenant may send.
    ///
    /// # Errors
    ///
    /// It sends too many.
    pub fn allow(&self, tenant: &str) -> Result<(), Refusal> {
        let (Some(allowance), Some(per_second)) =
            (&self.allowance, self.config.requests_per_second)
        else {
            return Ok(());
        };
        let mut allowance = allowance.lock().unwrap_or_else(PoisonError::into_inner);
        let taken = allowance.take(tenant, self.now_us());
        taken.map_err(|wait_us| {
            Refusal::too_many(tenant, per_second.get(), Duration::from_micros(wait_us))
        })
    }

    /// Counts a request as in progress until the permit is dropped.
    ///
    /// # Errors
    ///
    /// Too many are in progress.
    pub fn admit(&self) -> Result<OwnedSemaphorePermit, Refusal> {
        let permit = Arc::clone(&self.admitted).try_acquire_owned();
        permit.map_err(|_| Refusal::full(self.config.most_requests))
    }

    /// Waits until every admitted request has ended.
    pub async fn until_no_requests(&self) {
        let _ = self.admitted.acquire_many(self.config.most_requests).await;
    }

    /// A name for a request that came without one.
    pub fn request_id(&self) -> HeaderValue {
        let number = self.requests.fetch_add(1, Ordering::Relaxed);
        numbered_request_id(&self.name, number)
    }

    /// From now on connections end with their next answer, and whoever asks for its health hears so.
    pub fn leave(&self) {
        self.leaves.store(true, Ordering::Relaxed);
    }

    /// Whether it is leaving.
    pub fn leaves(&self) -> bool {
        self.leaves.load(Ordering::Relaxed)
    }
}
