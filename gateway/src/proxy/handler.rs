//! The request handler: authentication, replica selection and retries.

use super::auth::authenticate;
use super::in_flight::InFlightRequest;
use super::probes;
use super::response_body::ResponseBody;
use crate::core::{
    Failure, Origin, REQUEST_ID, RequestTarget, RetryState, RouteError, Selection, Ticket,
    from_http2, is_retryable, request_id, strip_hop_by_hop, upstream_headers,
};
use crate::rejection::Rejection;
use crate::state::Shared;
use crate::upstream::pool::{ConnectionPool, UpstreamError, UpstreamResponse};
use crate::upstream::request_body::RequestBody;
use bytes::Bytes;
use http::request::Parts;
use http::uri::PathAndQuery;
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri, Version, header};
use hyper::body::Incoming;
use platform_transport::PreAuthGuard;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// Time allowed to receive the buffered part of a request body.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a request waits for a ready replica. Enough to replace a replica, but not for a slow model load.
const REPLICA_WAIT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a request waits for a version to scale up from zero. Assumes that its environment is still cached.
const COLD_START_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a request waits for a restarting agent: 30 s for the old agent to finish its requests, plus 30 s (the
/// default lease) for the new agent to start.
const AGENT_RESTART_TIMEOUT: Duration = Duration::from_secs(60);
/// Delay between attempts to connect to a restarting agent.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of replicas tried per request. After this many failures, other replicas would probably fail too.
const MAX_ATTEMPTS: usize = 4;
/// Maximum number of request headers. Matches hyper's default limit for HTTP/1.1.
const MAX_HEADERS: usize = 100;

pub async fn handle(
    shared: &Arc<Shared>,
    origin: &Origin,
    auth_guard: &PreAuthGuard,
    request: Request<Incoming>,
) -> Response<ResponseBody> {
    let mut id = request_id(request.headers(), || shared.request_id());
    let (mut parts, body) = request.into_parts();
    let is_http2 = parts.version == Version::HTTP_2;
    if is_http2 {
        from_http2(&mut parts.headers, &parts.uri);
    }
    let result = match parts.uri.path() == "/healthz" && parts.method == Method::GET {
        true => Ok(health(shared)),
        false => Exchange::begin(shared, origin, auth_guard, &parts, &id, body).await,
    };
    let mut response =
        result.unwrap_or_else(|rejection| rejection.into_response().map(ResponseBody::Buffered));
    // Request ids never repeat, so keep them out of HTTP/2's header compression table (HPACK).
    id.set_sensitive(true);
    response.headers_mut().entry(REQUEST_ID).or_insert(id);
    // Drop the body of a HEAD response here, because hyper does so only for HTTP/1.1.
    if is_http2 && parts.method == Method::HEAD {
        *response.body_mut() = ResponseBody::Buffered(Bytes::new());
    }
    response
}

/// Serves `/healthz`, which fails before the first routing table and while draining.
fn health(shared: &Shared) -> Response<ResponseBody> {
    let is_healthy = !shared.is_draining() && *shared.tables.borrow() > 0;
    let (status, body) = match is_healthy {
        true => (StatusCode::OK, "ok"),
        false => (StatusCode::SERVICE_UNAVAILABLE, "not serving"),
    };
    let mut response = Response::new(ResponseBody::Buffered(Bytes::from_static(body.as_bytes())));
    *response.status_mut() = status;
    response
}

/// The state of a request that is being proxied.
struct Exchange<'a> {
    shared: &'a Arc<Shared>,
    origin: &'a Origin,
    parts: &'a Parts,
    id: &'a HeaderValue,
    target: RequestTarget<'a>,
    uri: Uri,
}

impl<'a> Exchange<'a> {
    async fn begin(
        shared: &'a Arc<Shared>,
        origin: &'a Origin,
        auth_guard: &PreAuthGuard,
        parts: &'a Parts,
        id: &'a HeaderValue,
        body: Incoming,
    ) -> Result<Response<ResponseBody>, Rejection> {
        if parts.headers.len() > MAX_HEADERS {
            return Err(Rejection::too_many_headers(
                parts.headers.len(),
                MAX_HEADERS,
            ));
        }
        let caller = authenticate(shared, &parts.headers).await?;
        auth_guard.mark_authenticated();
        let permit = shared.admit()?;
        shared.check_rate_limit(&caller.tenant)?;
        // Read the body before choosing a replica, so that a slow client does not occupy the replica.
        let read = timeout(
            BODY_TIMEOUT,
            RequestBody::read(body, shared.config.max_body_bytes),
        );
        let body = read.await.map_err(|_| Rejection::body_timeout())?;
        let body = body.map_err(|error| Rejection::invalid_body(&error))?;
        let target = RequestTarget::parse(parts.uri.path());
        let exchange = Self {
            shared,
            origin,
            parts,
            id,
            target,
            uri: upstream_path(&target, parts)?.into(),
        };
        if let Some(copy) = body.try_clone()
            && let Some(selection) = shared.shadow(&exchange.target)
        {
            exchange.mirror(copy, selection);
        }
        let mut response = exchange.forward(body).await?;
        response.body_mut().hold_permit(permit);
        Ok(response)
    }

    /// Sends a copy of the request to the selected replica of a shadow version, and discards the response.
    fn mirror(&self, body: RequestBody, selection: Selection<Arc<ConnectionPool>>) {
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

    async fn forward(&self, mut body: RequestBody) -> Result<Response<ResponseBody>, Rejection> {
        let (method, read_timeout) = (&self.parts.method, self.shared.config.response_timeout);
        let mut tried = RetryState::default();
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
                    return fallback
                        .unwrap_or_else(|| Err(Rejection::no_route(&self.target, &reason)));
                }
            };
            let mut in_flight = InFlightRequest::begin(self.shared, selection.ticket);
            let is_last = tried.count() + 1 == MAX_ATTEMPTS;
            let can_retry =
                |is_buffered: bool, failure| !is_last && is_retryable(method, is_buffered, failure);
            let (failure, retry_body) = match selection
                .upstream
                .send(body, |body| self.request(body), read_timeout)
                .await
            {
                Ok(UpstreamResponse {
                    connection,
                    response,
                    retry_body,
                }) => {
                    let is_overloaded = response.status() == StatusCode::SERVICE_UNAVAILABLE
                        && response.headers().contains_key(header::RETRY_AFTER);
                    let is_rejected =
                        is_overloaded && can_retry(retry_body.is_some(), Failure::Refused);
                    in_flight.record_response(response.status());
                    let ticket = is_rejected.then(|| in_flight.record_rejection());
                    let (mut head, incoming) = response.into_parts();
                    match ResponseBody::from_upstream(
                        incoming,
                        selection.upstream,
                        connection,
                        in_flight,
                        read_timeout,
                    )
                    .await
                    {
                        Ok(reply) => {
                            strip_hop_by_hop(&mut head.headers);
                            let reply = Ok(Response::from_parts(head, reply));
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
        tried: &mut RetryState,
    ) -> Result<Selection<Arc<ConnectionPool>>, RouteError> {
        let shared = self.shared;
        let mut choose = || {
            shared
                .routing()
                .choose(&self.target, tried, shared.now_us())
        };
        let chosen = choose();
        if !matches!(chosen, Err(RouteError::NoTable | RouteError::NotReady(_))) {
            return chosen;
        }
        let Ok(_permit) = shared.waiting.try_acquire() else {
            return chosen;
        };
        let mut tables = shared.tables.subscribe();
        let is_asleep = shared.routing().begin_wait(&self.target);
        let _wait = WaitGuard(self);
        let max_wait = if is_asleep {
            COLD_START_TIMEOUT
        } else {
            REPLICA_WAIT_TIMEOUT
        };
        let mut deadline = pin!(tokio::time::sleep(max_wait));
        loop {
            let chosen = choose();
            if !matches!(chosen, Err(RouteError::NoTable | RouteError::NotReady(_))) {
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
struct WaitGuard<'a>(&'a Exchange<'a>);

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        self.0.shared.routing().end_wait(&self.0.target);
    }
}

/// Returns the path to request from the replica. Defaults to `/openapi.json` for GET and HEAD, else `/predict`.
fn upstream_path(target: &RequestTarget<'_>, parts: &Parts) -> Result<PathAndQuery, Rejection> {
    let is_read_only = parts.method == Method::GET || parts.method == Method::HEAD;
    let default = if is_read_only {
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
