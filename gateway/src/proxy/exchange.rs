//! Forwards an authenticated request to a deployment: replica selection and retries.

use super::in_flight::InFlightRequest;
use super::probes;
use super::response_body::{NO_TIMEOUT, ResponseBody};
use super::websocket::{self, Tunnel};
use crate::core::web_app::{Mount, is_event_stream, is_job_route};
use crate::core::{
    Caller, Failure, Origin, RequestTarget, RetryState, RouteError, RouteOptions, Selection,
    Ticket, is_retryable, name_caller, strip_hop_by_hop, upstream_headers,
};
use crate::llm::call::Call;
use crate::llm::errors::unlisted_route;
use crate::llm::meter::Meter;
use crate::rejection::Rejection;
use crate::state::Shared;
use crate::upstream::pool::{ConnectionPool, UpstreamError, UpstreamResponse};
use crate::upstream::request_body::RequestBody;
use bytes::Bytes;
use http::request::Parts;
use http::uri::PathAndQuery;
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri, Version, header};
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use platform_proto::http::UNDELIVERED_HEADER;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// Time allowed to receive the buffered part of a request body.
pub const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a request waits for a ready replica. Enough to replace a replica, but not for a slow model load.
pub const REPLICA_WAIT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a request waits for a version to scale up from zero. Assumes that its environment is still cached.
const COLD_START_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a request waits for a restarting agent: 30 s for the old agent to finish its requests, plus 30 s (the
/// default lease) for the new agent to start.
const AGENT_RESTART_TIMEOUT: Duration = Duration::from_secs(60);
/// Delay between attempts to connect to a restarting agent.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of replicas tried per request. After this many failures, other replicas would probably fail too.
const MAX_ATTEMPTS: usize = 4;

/// Buffers a small request body, or starts to stream a large one.
pub async fn read_body(body: Incoming, max_bytes: u64) -> Result<RequestBody, Rejection> {
    let read = timeout(BODY_TIMEOUT, RequestBody::read(body, max_bytes));
    let body = read.await.map_err(|_| Rejection::body_timeout())?;
    body.map_err(|error| Rejection::invalid_body(&error))
}

/// The state of a request that is being proxied.
pub struct Exchange<'a> {
    shared: &'a Arc<Shared>,
    origin: &'a Origin,
    caller: &'a Caller,
    parts: &'a Parts,
    id: &'a HeaderValue,
    target: RequestTarget<'a>,
    uri: Uri,
    /// Set if the deployment is a web app.
    mount: Option<Mount<'a>>,
    /// Set if the request opens a WebSocket to a web app.
    upgrade: Option<&'a OnUpgrade>,
    cold_start_timeout: Duration,
    /// Set for an inference request to a language model.
    call: Option<&'a Call>,
}

impl<'a> Exchange<'a> {
    pub fn new(
        shared: &'a Arc<Shared>,
        origin: &'a Origin,
        caller: &'a Caller,
        parts: &'a Parts,
        id: &'a HeaderValue,
        target: RequestTarget<'a>,
        options: Option<&RouteOptions>,
    ) -> Result<Self, Rejection> {
        let is_web_app = options.is_some_and(|options| options.is_web_app);
        let time_limit = options
            .and_then(|options| options.timeout_ms)
            .map(Duration::from_millis);
        Ok(Self {
            shared,
            origin,
            caller,
            parts,
            id,
            target,
            uri: upstream_path(&target, parts, is_web_app)?.into(),
            mount: is_web_app.then(|| Mount::new(&target, &parts.headers)),
            upgrade: is_web_app.then(|| websocket::requested(parts)).flatten(),
            call: None,
            cold_start_timeout: COLD_START_TIMEOUT.max(time_limit.unwrap_or_default()),
        })
    }

    /// Takes the body of each attempt from `call`, and counts the tokens.
    pub fn with_call(mut self, call: &'a Call) -> Self {
        self.call = Some(call);
        self
    }

    /// Adapts the body to the selected replica. Every request passes here, so only a [`Call`] can reach an engine, even
    /// if the version that its path was read for is of another kind.
    fn prepare(
        &self,
        ticket: &Ticket,
        body: &mut RequestBody,
    ) -> Result<Option<Box<Meter>>, Rejection> {
        match self.call {
            Some(call) => {
                let (rewritten, meter) = call.prepare(ticket)?;
                *body = rewritten;
                Ok(Some(Box::new(meter)))
            }
            None if ticket.engine.is_some() => {
                Err(unlisted_route(&self.parts.method, self.parts.uri.path()))
            }
            None => Ok(None),
        }
    }

    /// Sends a copy of the request to the selected replica of a shadow version, and discards the response.
    fn mirror(&self, mut body: RequestBody, selection: Selection<Arc<ConnectionPool>>) {
        if self.prepare(&selection.ticket, &mut body).is_err() {
            return InFlightRequest::begin(self.shared, selection.ticket).discard();
        }
        let shared = Arc::clone(self.shared);
        let template = self.request(RequestBody::Buffered(Bytes::new()));
        tokio::spawn(async move {
            let request = |body| {
                let mut request = Request::new(body);
                request.method_mut().clone_from(template.method());
                request.uri_mut().clone_from(template.uri());
                request.headers_mut().clone_from(template.headers());
                request
            };
            probes::send_and_discard(&shared, selection, body, request).await;
        });
    }

    pub async fn forward(
        &self,
        mut body: RequestBody,
    ) -> Result<Response<ResponseBody>, Rejection> {
        let prefix = self.call.map(Call::prefix).unwrap_or_default();
        let mut tried = RetryState::new(self.caller, self.parts.method.as_str(), prefix);
        if self.upgrade.is_none()
            && let Some(copy) = body.try_clone()
            && let Some(selection) = self.shared.shadow(&self.target, self.caller)
        {
            self.mirror(copy, selection);
        }
        let (method, is_web_app) = (&self.parts.method, self.mount.is_some());
        // The result to return if no other replica is available.
        let mut fallback = None;
        // A request that may have killed a replica is retried at most once.
        let mut has_disconnected = false;
        // Deadline for waiting on a restarting agent. Set when the request first finds an agent down.
        let mut wait_until: Option<Instant> = None;
        loop {
            let selection = match self.choose(&mut tried).await {
                Ok(selection) => selection,
                Err(RouteError::AllTried) if tried.resume() => {
                    match self.shared.waiting.try_acquire() {
                        Ok(_permit) => tokio::time::sleep(RECONNECT_INTERVAL).await,
                        // The wait queue is full. Expire the deadline, so that the request does not wait again.
                        Err(_) => wait_until = Some(Instant::now()),
                    }
                    continue;
                }
                Err(reason) => {
                    return fallback.unwrap_or_else(|| {
                        Err(Rejection::no_route(&self.target, &reason, is_web_app))
                    });
                }
            };
            let mut in_flight = InFlightRequest::begin(self.shared, selection.ticket);
            match self.prepare(in_flight.ticket(), &mut body) {
                Ok(meter) => in_flight.meter = meter,
                Err(rejection) => {
                    in_flight.discard();
                    return Err(rejection);
                }
            }
            let read_timeout = selection
                .timeout_ms
                .map_or(self.shared.config.response_timeout, Duration::from_millis);
            let is_last = tried.count() + 1 == MAX_ATTEMPTS;
            let can_retry =
                |is_buffered: bool, failure| !is_last && is_retryable(method, is_buffered, failure);
            let (failure, retry_body) = match selection
                .upstream
                .send(body, |body| self.request(body), read_timeout)
                .await
            {
                Ok(mut upstream) => {
                    let retry_body = upstream.retry_body.take();
                    let is_rejected = self.is_rejection(&upstream.response)
                        && can_retry(retry_body.is_some(), Failure::Refused);
                    in_flight.record_response(upstream.response.status());
                    if let Some(meter) = &mut in_flight.meter {
                        meter.read_head(&mut upstream.response);
                    }
                    let ticket = is_rejected.then(|| in_flight.record_rejection());
                    match self
                        .respond(upstream, selection.upstream, in_flight, read_timeout)
                        .await
                    {
                        Ok(reply) => {
                            let reply = Ok(reply);
                            let (Some(ticket), Some(retry_body)) = (ticket, retry_body) else {
                                return reply;
                            };
                            tried.record_failure(ticket, StatusCode::SERVICE_UNAVAILABLE.as_u16());
                            fallback = Some(reply);
                            body = retry_body;
                            continue;
                        }
                        Err(broken) => {
                            in_flight = broken;
                            (Failure::NoAnswer, retry_body)
                        }
                    }
                }
                Err(UpstreamError::Failed(failure, Some(retry_body)))
                    if waits_for_agent(failure, &mut wait_until) =>
                {
                    tried.postpone(&in_flight.fail_for_retry(failure));
                    body = retry_body;
                    continue;
                }
                Err(UpstreamError::Failed(failure, retry_body)) => (failure, retry_body),
                Err(UpstreamError::Caller(error)) => {
                    in_flight.discard();
                    return Err(Rejection::invalid_body(&error));
                }
            };
            let mut rejection = Rejection::replica_failed(&self.target, failure);
            tracing::debug!(
                upstream_path = self.parts.uri.path(),
                ?failure,
                "request to replica failed"
            );
            let mut should_retry = can_retry(retry_body.is_some(), failure);
            if failure == Failure::NoAnswer
                && retry_body.is_some()
                && !should_retry
                && !has_disconnected
            {
                has_disconnected = true;
                match self.crash_cause(in_flight.ticket()).await {
                    Some(None) => should_retry = !is_last,
                    Some(Some(crash)) => {
                        rejection = Rejection::replica_crashed(&self.target, &crash)
                    }
                    None => {}
                }
            }
            match retry_body {
                Some(retry_body) if should_retry => {
                    tried.record_failure(
                        in_flight.fail_for_retry(failure),
                        rejection.status().as_u16(),
                    );
                    fallback = Some(Err(rejection));
                    body = retry_body;
                }
                _ => {
                    in_flight.fail(failure, rejection.status());
                    return Err(rejection);
                }
            }
        }
    }

    /// Returns whether `response` says that another replica should get the request.
    fn is_rejection(&self, response: &Response<Incoming>) -> bool {
        let headers = response.headers();
        response.status() == StatusCode::SERVICE_UNAVAILABLE
            && headers.contains_key(header::RETRY_AFTER)
            // A web app may respond with 503 after it has acted on the request.
            && (self.mount.is_none() || self.parts.method.is_safe() || headers.contains_key(UNDELIVERED_HEADER))
    }

    /// Moves a web app's redirects and cookies below its prefix, and corrects an ambiguous redirect that led nowhere.
    fn rewrite_response(&self, mount: &Mount<'_>, response: &mut Response<Incoming>) {
        if response.status().is_redirection()
            && let Some(path) = mount.ambiguous_redirect(response.headers())
        {
            self.shared.ambiguous_redirects().record(path);
        }
        mount.rewrite_response(response.headers_mut());

        if response.status() == StatusCode::NOT_FOUND
            && self
                .shared
                .ambiguous_redirects()
                .take(self.parts.uri.path())
            && let Some(location) = mount.own_route(self.target.rest, self.parts.uri.query())
        {
            *response.status_mut() = StatusCode::TEMPORARY_REDIRECT;
            // Drops the replica's reason phrase.
            response.extensions_mut().clear();
            response.headers_mut().insert(header::LOCATION, location);
        }
    }

    /// Builds the client's response. Returns `in_flight` as the error if the replica disconnected before the body.
    async fn respond(
        &self,
        mut upstream: UpstreamResponse,
        pool: Arc<ConnectionPool>,
        mut in_flight: InFlightRequest,
        mut read_timeout: Duration,
    ) -> Result<Response<ResponseBody>, InFlightRequest> {
        let is_upgrade = upstream.response.status() == StatusCode::SWITCHING_PROTOCOLS;
        if let Some(mount) = &self.mount {
            self.rewrite_response(mount, &mut upstream.response);
            let headers = upstream.response.headers_mut();
            let replica = self.shared.routing().replica_id(in_flight.ticket());
            if let Some(replica) = replica {
                mount.stick_to(&replica, headers);
            }
            if is_upgrade || is_event_stream(headers) {
                in_flight.begin_stream();
                read_timeout = NO_TIMEOUT;
            }
        }
        if is_upgrade {
            let Some(client) = self.upgrade else {
                return Err(in_flight);
            };
            let response = Tunnel::accept(client, upstream, Some(in_flight));
            return Ok(response.map(Some).map(ResponseBody::Upgrade));
        }
        let (mut head, body) = upstream.response.into_parts();
        // llama.cpp closes the connection after a stream without announcing it, which would race with the next request.
        if head
            .headers
            .get(header::SERVER)
            .is_some_and(|server| server == "llama.cpp")
            && is_event_stream(&head.headers)
        {
            upstream.connection.is_reusable = false;
        }
        strip_hop_by_hop(&mut head.headers);
        // Keep the client's connection open even if the replica uses HTTP/1.0.
        head.version = Version::HTTP_11;
        let body =
            ResponseBody::from_upstream(body, pool, upstream.connection, in_flight, read_timeout)
                .await?;
        Ok(Response::from_parts(head, body))
    }

    /// Returns `Some(Some(cause))` if the replica crashed, possibly because of this request, and `Some(None)` if it did
    /// not. Returns `None` if the model is stateful or the cause is unknown.
    async fn crash_cause(&self, ticket: &Ticket) -> Option<Option<String>> {
        let replica = self.shared.routing().stateless_replica(ticket)?;
        match self.shared.coordinator.replica_end(&replica).await {
            Ok(end) => Some(end.crash),
            Err(error) => {
                tracing::debug!(replica, %error, "failed to query why the replica disconnected");
                None
            }
        }
    }

    /// Selects a replica, waiting if none is ready yet.
    async fn choose(
        &self,
        tried: &mut RetryState<'_>,
    ) -> Result<Selection<Arc<ConnectionPool>>, RouteError> {
        let shared = self.shared;
        if let Some(replica) = self.mount.as_ref().and_then(Mount::session)
            && let Some(selection) =
                shared
                    .routing()
                    .choose_replica(&self.target, replica, tried, shared.now_us())
        {
            return Ok(selection);
        }
        if self.mount.is_some()
            && is_job_route(self.target.rest)
            && let Some(selection) =
                shared
                    .routing()
                    .choose_by_caller(&self.target, tried, shared.now_us())
        {
            return Ok(selection);
        }
        let mut choose = || {
            shared
                .routing()
                .choose(&self.target, tried, shared.now_us())
        };
        let chosen = choose();
        if !matches!(chosen, Err(RouteError::NotReady(_))) {
            return chosen;
        }
        let Ok(_permit) = shared.waiting.try_acquire() else {
            return chosen;
        };
        let mut tables = shared.tables.subscribe();
        let sleeping = shared
            .routing()
            .sleeping_version(&self.target, Some(self.caller));
        let target = RequestTarget {
            version: self.target.version.or(sleeping),
            ..self.target
        };
        let is_asleep = shared.routing().begin_wait(&target);
        let _wait = WaitGuard { shared, target };
        let max_wait = if is_asleep {
            self.cold_start_timeout
        } else {
            REPLICA_WAIT_TIMEOUT
        };
        let mut deadline = pin!(tokio::time::sleep(max_wait));
        loop {
            let chosen = choose();
            if !matches!(chosen, Err(RouteError::NotReady(_))) {
                return chosen;
            }
            tokio::select! {
                _ = tables.changed() => {}
                () = &mut deadline => return chosen,
            }
        }
    }

    fn request(&self, body: RequestBody) -> Request<RequestBody> {
        let mut request = Request::new(body);
        *request.method_mut() = self.parts.method.clone();
        *request.uri_mut() = self.uri.clone();
        *request.headers_mut() =
            upstream_headers(&self.parts.headers, self.origin, self.id.clone());
        if let Some(mount) = &self.mount {
            mount.rewrite_request(request.headers_mut());
        }
        if let Some(call) = self.call {
            call.rewrite_headers(request.headers_mut());
        }
        if self.mount.is_some() || self.call.is_some() {
            name_caller(request.headers_mut(), self.caller);
        }
        if self.upgrade.is_some() {
            websocket::add_headers(request.headers_mut());
        }
        request
    }
}

/// Returns whether to retry later because the replica's agent may be restarting. Sets the deadline on first use.
fn waits_for_agent(failure: Failure, deadline: &mut Option<Instant>) -> bool {
    let now = Instant::now();
    match failure {
        Failure::AgentDown => now < *deadline.get_or_insert(now + AGENT_RESTART_TIMEOUT),
        // Keep waiting: a handshake may time out when the agent is back and all waiting requests connect at once.
        Failure::NoConnection => deadline.is_some_and(|deadline| now < deadline),
        _ => false,
    }
}

/// Counts a request as waiting for a replica until dropped.
struct WaitGuard<'a> {
    shared: &'a Shared,
    target: RequestTarget<'a>,
}

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        self.shared.routing().end_wait(&self.target);
    }
}

/// Returns the path to request from the replica. A model's default is `/openapi.json` for GET and HEAD, else `/predict`.
fn upstream_path(
    target: &RequestTarget<'_>,
    parts: &Parts,
    is_web_app: bool,
) -> Result<PathAndQuery, Rejection> {
    let is_read_only = parts.method == Method::GET || parts.method == Method::HEAD;
    let default = if is_web_app {
        "/"
    } else if is_read_only {
        "/openapi.json"
    } else {
        "/predict"
    };
    let path = match (target.rest, parts.uri.query()) {
        ("", None) => Ok(PathAndQuery::from_static(default)),
        ("", Some(query)) => PathAndQuery::try_from(format!("{default}?{query}")),
        (rest, None) => PathAndQuery::try_from(rest),
        (rest, Some(query)) => PathAndQuery::try_from(format!("{rest}?{query}")),
    };
    path.map_err(|_| Rejection::invalid_path(parts.uri.path()))
}
