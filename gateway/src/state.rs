//! What every request of a gateway shares.

use crate::GatewayConfig;
use crate::coordinator::CoordinatorClient;
use crate::core::{
    RateLimiter, RequestTarget, Routing, Selection, TokenCache, numbered_request_id,
};
use crate::rejection::Rejection;
use crate::upstream::pool::{ConnectionPool, Endpoint};
use http::HeaderValue;
use platform_proto::http::RouteTable;
use platform_transport::Identity;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

/// Requests that wait at once for a first replica. More would only hold memory for models that are not there.
const MAX_WAITING_REQUESTS: usize = 1_024;
/// Tokens that the coordinator is asked for at once. Whoever waits behind them mostly finds the answer there.
const MAX_CONCURRENT_VALIDATIONS: usize = 8;

/// Everything behind the door.
pub struct Shared {
    /// How it was started.
    pub config: GatewayConfig,
    /// Which gateway this is: made up at each start.
    pub name: String,
    /// Where people reach it.
    pub url: String,
    /// The way to the coordinator.
    pub coordinator: CoordinatorClient,
    /// What nodes are shown, once there is a certificate.
    pub identity: OnceLock<Arc<Identity>>,
    /// What each tenant may send, where there is a limit.
    rate_limiter: Option<Mutex<RateLimiter>>,
    /// Whether any version sees copies, which most gateways need not ask for with each request.
    has_shadows: AtomicBool,
    /// Turned at each new table.
    pub tables: watch::Sender<u64>,
    /// Room for requests that wait for a replica.
    pub waiting: Semaphore,
    /// Room for questions about tokens.
    pub validations: Semaphore,
    /// Room for requests that wait to learn whether their token is good.
    pub pending_auth: Semaphore,
    /// Room for requests with a good token. Each may need a connection to a replica, and so a file.
    admitted: Arc<Semaphore>,
    routing: Mutex<Routing<Arc<ConnectionPool>>>,
    token_cache: Mutex<TokenCache>,
    started: Instant,
    requests: AtomicU64,
    is_draining: AtomicBool,
}

impl Shared {
    /// Nothing is known yet.
    pub fn new(
        config: GatewayConfig,
        coordinator: CoordinatorClient,
        name: String,
        url: String,
    ) -> Self {
        let rate_limiter = config.requests_per_second.map(RateLimiter::new);
        let max_requests = config.max_requests as usize;
        Self {
            config,
            name,
            url,
            coordinator,
            identity: OnceLock::new(),
            rate_limiter: rate_limiter.map(Mutex::new),
            has_shadows: AtomicBool::new(false),
            tables: watch::Sender::new(0),
            waiting: Semaphore::new(MAX_WAITING_REQUESTS),
            validations: Semaphore::new(MAX_CONCURRENT_VALIDATIONS),
            pending_auth: Semaphore::new(max_requests),
            admitted: Arc::new(Semaphore::new(max_requests)),
            routing: Mutex::default(),
            token_cache: Mutex::default(),
            started: Instant::now(),
            requests: AtomicU64::new(0),
            is_draining: AtomicBool::new(false),
        }
    }

    /// The time by which the core decides.
    pub fn now_us(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    /// Where requests go. Held for as long as a choice takes, and never while anything is waited for.
    pub fn routing(&self) -> MutexGuard<'_, Routing<Arc<ConnectionPool>>> {
        self.routing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Who may call.
    pub fn token_cache(&self) -> MutexGuard<'_, TokenCache> {
        self.token_cache
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends requests by this table from now on.
    pub fn update_routes(&self, table: RouteTable) {
        let mut routing = self.routing();
        routing.update(table, |replica| {
            let endpoint = Endpoint::parse(&replica.endpoint, self.identity.get());
            if endpoint.is_none() {
                // A newer coordinator may know kinds that this gateway does not: the others go on.
                tracing::warn!(
                    replica = replica.id,
                    endpoint = replica.endpoint,
                    "skipping replica: unsupported endpoint or no client certificate"
                );
            }
            endpoint.map(ConnectionPool::new)
        });
        self.has_shadows
            .store(routing.has_shadows(), Ordering::Relaxed);
        drop(routing);
        self.tables.send_modify(|count| *count += 1);
    }

    /// Who is to see a copy of this request, if anybody.
    pub fn shadow(&self, target: &RequestTarget<'_>) -> Option<Selection<Arc<ConnectionPool>>> {
        let has_any = self.has_shadows.load(Ordering::Relaxed);
        has_any.then(|| self.routing().shadow(target, self.now_us()))?
    }

    /// Takes a request out of what its tenant may send.
    ///
    /// # Errors
    ///
    /// It sends too many.
    pub fn check_rate_limit(&self, tenant: &str) -> Result<(), Rejection> {
        let (Some(rate_limiter), Some(per_second)) =
            (&self.rate_limiter, self.config.requests_per_second)
        else {
            return Ok(());
        };
        let mut rate_limiter = rate_limiter.lock().unwrap_or_else(PoisonError::into_inner);
        let acquired = rate_limiter.try_acquire(tenant, self.now_us());
        acquired.map_err(|wait_us| {
            Rejection::rate_limited(tenant, per_second.get(), Duration::from_micros(wait_us))
        })
    }

    /// Counts a request as in progress until the permit is dropped.
    ///
    /// # Errors
    ///
    /// Too many are in progress.
    pub fn admit(&self) -> Result<OwnedSemaphorePermit, Rejection> {
        let permit = Arc::clone(&self.admitted).try_acquire_owned();
        permit.map_err(|_| Rejection::overloaded(self.config.max_requests))
    }

    /// Waits until every admitted request has ended.
    pub async fn wait_for_requests(&self) {
        let _ = self.admitted.acquire_many(self.config.max_requests).await;
    }

    /// A name for a request that came without one.
    pub fn request_id(&self) -> HeaderValue {
        let number = self.requests.fetch_add(1, Ordering::Relaxed);
        numbered_request_id(&self.name, number)
    }

    /// From now on connections end with their next answer, and whoever asks for its health hears so.
    pub fn start_draining(&self) {
        self.is_draining.store(true, Ordering::Relaxed);
    }

    /// Whether it is leaving.
    pub fn is_draining(&self) -> bool {
        self.is_draining.load(Ordering::Relaxed)
    }
}
