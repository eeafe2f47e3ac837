//! State shared by all requests.

use crate::GatewayConfig;
use crate::coordinator::CoordinatorClient;
use crate::core::browser::Site;
use crate::core::llm::{ApiRoute, is_openai_text_route};
use crate::core::web_app::AmbiguousRedirects;
use crate::core::{
    Caller, RateLimiter, RequestTarget, RouteOptions, Routing, Selection, TokenCache, Usage,
    numbered_request_id,
};
use crate::llm_state::LlmState;
use crate::rejection::Rejection;
use crate::upstream::pool::{ConnectionPool, Endpoint};
use crate::upstream::workspaces::Workspaces;
use http::HeaderValue;
use platform_proto::http::{ReplicaRoute, RouteTable};
use platform_spec::{ModelCaller, TokenCounts};
use platform_transport::Identity;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant, UNIX_EPOCH};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit, watch};

/// Maximum number of requests waiting for a replica. Bounds the memory held for unavailable models.
const MAX_WAITING_REQUESTS: usize = 1_024;
/// Maximum concurrent token validations. Requests that have to wait usually find their token cached afterwards.
const MAX_CONCURRENT_VALIDATIONS: usize = 8;

pub struct Shared {
    pub config: GatewayConfig,
    /// Random gateway id, generated at each start.
    pub name: String,
    /// URL at which clients reach this gateway.
    pub url: String,
    /// URL at which browsers reach the workspace listener.
    pub workspaces_url: String,
    /// The console's public URL, which the coordinator knows if single sign-on is set up.
    pub sso_console_url: watch::Sender<Option<String>>,
    ambiguous_redirects: Mutex<AmbiguousRedirects>,
    pub workspaces: Workspaces,
    pub coordinator: CoordinatorClient,
    /// TLS identity presented to nodes, once a certificate is issued.
    pub identity: OnceLock<Arc<Identity>>,
    /// Per-tenant rate limiter, if a limit is configured.
    rate_limiter: Option<Mutex<RateLimiter>>,
    /// Whether any model version gets copies of production requests. Cached to avoid a routing lookup per request.
    has_shadows: AtomicBool,
    /// Whether any version has [`RouteOptions`]. Cached for the same reason.
    has_options: AtomicBool,
    generation: AtomicU64,
    /// Counter incremented for each new routing table.
    pub tables: watch::Sender<u64>,
    /// Permits for requests waiting for a replica.
    pub waiting: Semaphore,
    /// Permits for token validation calls to the coordinator.
    validations: Semaphore,
    /// Permits for requests waiting for token validation.
    pending_auth: Semaphore,
    /// Permits for authenticated requests. Each may need a file descriptor for a replica connection.
    admitted: Arc<Semaphore>,
    routing: Mutex<Routing<Arc<ConnectionPool>>>,
    token_cache: Mutex<TokenCache>,
    usage: Mutex<Usage>,
    pub llm: LlmState,
    started: Instant,
    requests: AtomicU64,
    is_draining: AtomicBool,
}

impl Shared {
    /// Creates the state with no routes and an empty token cache.
    pub fn new(
        config: GatewayConfig,
        coordinator: CoordinatorClient,
        name: String,
        url: String,
        workspaces_url: String,
    ) -> Self {
        let rate_limiter = config.requests_per_second.map(RateLimiter::new);
        let max_requests = config.max_requests as usize;
        Self {
            config,
            name,
            url,
            workspaces_url,
            sso_console_url: watch::Sender::new(None),
            ambiguous_redirects: Mutex::default(),
            workspaces: Workspaces::default(),
            coordinator,
            identity: OnceLock::new(),
            rate_limiter: rate_limiter.map(Mutex::new),
            has_shadows: AtomicBool::new(false),
            has_options: AtomicBool::new(false),
            generation: AtomicU64::new(0),
            tables: watch::Sender::new(0),
            waiting: Semaphore::new(MAX_WAITING_REQUESTS),
            validations: Semaphore::new(MAX_CONCURRENT_VALIDATIONS),
            pending_auth: Semaphore::new(max_requests),
            admitted: Arc::new(Semaphore::new(max_requests)),
            routing: Mutex::default(),
            token_cache: Mutex::default(),
            usage: Mutex::default(),
            llm: LlmState::default(),
            started: Instant::now(),
            requests: AtomicU64::new(0),
            is_draining: AtomicBool::new(false),
        }
    }

    /// Returns monotonic microseconds since startup.
    pub fn now_us(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    /// Locks the routing state. Never hold the guard across an await.
    pub fn routing(&self) -> MutexGuard<'_, Routing<Arc<ConnectionPool>>> {
        self.routing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn token_cache(&self) -> MutexGuard<'_, TokenCache> {
        self.token_cache
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    pub fn usage(&self) -> MutexGuard<'_, Usage> {
        self.usage.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn ambiguous_redirects(&self) -> MutexGuard<'_, AmbiguousRedirects> {
        self.ambiguous_redirects
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the URL at which browsers reach the console, if it is known.
    pub fn console_url(&self) -> Option<String> {
        // A browser on the gateway's machine reaches the coordinator as the gateway does.
        let is_local = self.config.listen.ip().is_loopback() && self.config.public_url.is_none();
        let local = self
            .config
            .coordinator_url
            .split(',')
            .next()
            .filter(|_| is_local);
        let public = self.sso_console_url.borrow();
        Some(
            public
                .as_deref()
                .or(local)?
                .trim_end_matches('/')
                .to_owned(),
        )
    }

    /// Returns the limit on a request's body. Until the model is known, that is the highest limit of any.
    pub fn max_body_bytes(
        &self,
        target: &RequestTarget<'_>,
        options: Option<&RouteOptions>,
    ) -> u64 {
        let default = self.config.max_body_bytes;
        match options.and_then(|options| options.max_body_bytes) {
            Some(highest) if target.model == RequestTarget::ANY_MODEL => highest.max(default),
            own => own.unwrap_or(default),
        }
    }

    /// Counts a request to a language model, which has ended after `elapsed_us`.
    pub fn record_tokens(
        &self,
        caller: ModelCaller,
        version: u64,
        counts: TokenCounts,
        elapsed_us: u64,
    ) {
        let mut usage = self.usage();
        let unix_us = UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64;
        usage.record_speed(&caller.model, version, counts, elapsed_us);
        usage.record_tokens(caller, counts, unix_us);
    }

    /// Counts tokens against the caller's limits.
    pub fn charge_tokens(&self, caller: &ModelCaller, tokens: u64) {
        self.llm.limiter().charge(caller, tokens, self.now_us());
    }

    pub fn update_routes(&self, mut table: RouteTable) {
        let resolve = |replica: &ReplicaRoute| {
            let endpoint = Endpoint::parse(&replica.endpoint, self.identity.get());
            if endpoint.is_none() {
                // Skip only this replica: a newer coordinator may send unknown endpoint types.
                tracing::warn!(
                    replica = replica.id,
                    endpoint = replica.endpoint,
                    "skipping replica: unsupported endpoint or no client certificate"
                );
            }
            endpoint.map(ConnectionPool::new)
        };
        self.workspaces
            .update(std::mem::take(&mut table.workspaces), resolve);
        let mut routing = self.routing();
        self.llm.update(&table, self.now_us());
        routing.update(table, resolve);
        self.has_shadows
            .store(routing.has_shadows(), Ordering::Relaxed);
        self.has_options
            .store(routing.has_options(), Ordering::Relaxed);
        self.generation.fetch_add(1, Ordering::Release);
        drop(routing);
        self.tables.send_modify(|count| *count += 1);
    }

    /// Waits up to `max_wait` for the first routing table, and returns whether it has arrived.
    pub async fn wait_for_table(&self, max_wait: Duration) -> bool {
        if self.generation() > 0 {
            return true;
        }
        let Ok(_permit) = self.waiting.try_acquire() else {
            return false;
        };
        let mut tables = self.tables.subscribe();
        tokio::time::timeout(max_wait, tables.wait_for(|count| *count > 0))
            .await
            .is_ok()
    }

    /// Returns how many routing tables have been applied, without taking a lock.
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// See [`Routing::resolve`].
    pub fn resolve<'a>(
        &self,
        path: &'a str,
        caller: Option<&Caller>,
    ) -> (RequestTarget<'a>, Option<Arc<RouteOptions>>) {
        if self.is_shared_route(path, caller) {
            let target = RequestTarget {
                model: RequestTarget::ANY_MODEL,
                version: None,
                rest: path,
            };
            return (target, Some(self.llm.options()));
        }
        match self.has_options.load(Ordering::Relaxed) {
            true => self.routing().resolve(path, caller),
            false => (RequestTarget::parse(path), None),
        }
    }

    /// Returns whether `path` belongs to all language models, and so names no deployment.
    fn is_shared_route(&self, path: &str, caller: Option<&Caller>) -> bool {
        match ApiRoute::parse(path) {
            Some(ApiRoute::Models(_)) => true,
            Some(_) if is_openai_text_route(path) => true,
            None if path != "/v1" && !path.starts_with("/v1/") => false,
            // A deployment named `score` or `v1` keeps its paths.
            _ => !self
                .routing()
                .serves(RequestTarget::parse_web_app(path).model, None, caller),
        }
    }

    /// Selects a replica to mirror this request to, if any.
    pub fn shadow(
        &self,
        target: &RequestTarget<'_>,
        caller: &Caller,
    ) -> Option<Selection<Arc<ConnectionPool>>> {
        let has_any = self.has_shadows.load(Ordering::Relaxed);
        has_any.then(|| self.routing().shadow(target, Some(caller), self.now_us()))?
    }

    /// Counts a request against the tenant's rate limit, and fails if the limit is exceeded.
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

    pub fn url_of(&self, site: Site) -> &str {
        match site {
            Site::Deployments => &self.url,
            Site::Workspaces => &self.workspaces_url,
        }
    }

    /// Waits until a credential may be sent to the coordinator. Fails if too many requests are already waiting.
    pub async fn validation_permits(&self) -> Result<[SemaphorePermit<'_>; 2], Rejection> {
        let queued = self.pending_auth.try_acquire();
        let queued = queued.map_err(|_| Rejection::overloaded(self.config.max_requests))?;
        let running = self.validations.acquire().await;
        Ok([queued, running.map_err(|_| Rejection::auth_unavailable())?])
    }

    /// Acquires a concurrency permit, and fails if too many requests are in flight.
    pub fn admit(&self) -> Result<OwnedSemaphorePermit, Rejection> {
        let permit = Arc::clone(&self.admitted).try_acquire_owned();
        permit.map_err(|_| Rejection::overloaded(self.config.max_requests))
    }

    /// Waits until every request that holds a permit from [`Self::admit`] has ended.
    pub async fn wait_for_requests(&self) {
        let _ = self.admitted.acquire_many(self.config.max_requests).await;
    }

    pub fn request_id(&self) -> HeaderValue {
        let number = self.requests.fetch_add(1, Ordering::Relaxed);
        numbered_request_id(&self.name, number)
    }

    /// Starts draining: health checks fail, and connections close after their next response.
    pub fn start_draining(&self) {
        self.is_draining.store(true, Ordering::Relaxed);
    }

    pub fn is_draining(&self) -> bool {
        self.is_draining.load(Ordering::Relaxed)
    }
}
