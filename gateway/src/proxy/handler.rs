//! One request: who calls, who answers, and whom else to ask when that fails.

use super::auth::identify;
use super::in_flight::UnderWay;
use super::probes;
use super::response_body::Answer;
use crate::core::{
    Asked, Failure, NoWay, Origin, REQUEST_ID, Ticket, Tried, Way, from_http2, may_be_repeated,
    request_id, to_caller, to_replica,
};
use crate::rejection::Refusal;
use crate::state::Shared;
use crate::upstream::pool::{Answered, Lines, Unanswered};
use crate::upstream::request_body::Sent;
use bytes::Bytes;
use http::request::Parts;
use http::uri::PathAndQuery;
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri, Version, header};
use hyper::body::Incoming;
use platform_transport::Stranger;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// A small body that has not come by then is not coming.
const BODY_WITHIN: Duration = Duration::from_secs(30);
/// How long a request waits for a first replica. Long enough for one that is being replaced; a model that is
/// just being loaded may take minutes, which no caller would wait for.
const HELD_FOR: Duration = Duration::from_secs(5);
/// The same for a version that sleeps: it was asked before, so that its environment is likely there.
const HELD_WHILE_IT_WAKES: Duration = Duration::from_secs(60);
/// How long a request waits for a restarting agent: 30 s for the old one's last requests, and a default lease for
/// the new one to start.
const AGENT_RESTART_TIMEOUT: Duration = Duration::from_secs(60);
/// Pause between attempts to connect to a restarting agent.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(100);
/// Replicas that one request is sent to at most: when so many refuse, the next would too.
const MOST_TRIES: usize = 4;
/// Headers of one request. In HTTP/1.1 hyper has the same limit by default.
const MOST_HEADERS: usize = 100;

/// Answers a request.
pub async fn answer(
    shared: &Arc<Shared>,
    origin: &Origin,
    stranger: &Stranger,
    request: Request<Incoming>,
) -> Response<Answer> {
    let mut id = request_id(request.headers(), || shared.request_id());
    let (mut parts, body) = request.into_parts();
    let is_http2 = parts.version == Version::HTTP_2;
    if is_http2 {
        from_http2(&mut parts.headers, &parts.uri);
    }
    let answered = match parts.uri.path() == "/healthz" && parts.method == Method::GET {
        true => Ok(health(shared)),
        false => Exchange::begin(shared, origin, stranger, &parts, &id, body).await,
    };
    let mut answer = answered.unwrap_or_else(|refusal| refusal.answer().map(Answer::Whole));
    // Keeps a value that never recurs out of the compression table of HTTP/2.
    id.set_sensitive(true);
    answer.headers_mut().entry(REQUEST_ID).or_insert(id);
    // hyper leaves the body out by itself only in HTTP/1.1.
    if is_http2 && parts.method == Method::HEAD {
        *answer.body_mut() = Answer::Whole(Bytes::new());
    }
    answer
}

/// Whether this gateway is to be sent requests: not before it knows where they go, and not when it leaves.
fn health(shared: &Shared) -> Response<Answer> {
    let is_well = !shared.leaves() && *shared.tables.borrow() > 0;
    let (status, words) = match is_well {
        true => (StatusCode::OK, "ok"),
        false => (StatusCode::SERVICE_UNAVAILABLE, "not serving"),
    };
    let mut answer = Response::new(Answer::Whole(Bytes::from_static(words.as_bytes())));
    *answer.status_mut() = status;
    answer
}

/// A request while replicas are asked for its answer.
struct Exchange<'a> {
    shared: &'a Arc<Shared>,
    origin: &'a Origin,
    parts: &'a Parts,
    id: &'a HeaderValue,
    asked: Asked<'a>,
    uri: Uri,
}

impl<'a> Exchange<'a> {
    async fn begin(
        shared: &'a Arc<Shared>,
        origin: &'a Origin,
        stranger: &Stranger,
        parts: &'a Parts,
        id: &'a HeaderValue,
        body: Incoming,
    ) -> Result<Response<Answer>, Refusal> {
        if parts.headers.len() > MOST_HEADERS {
            return Err(Refusal::headers(parts.headers.len(), MOST_HEADERS));
        }
        let caller = identify(shared, &parts.headers).await?;
        stranger.is_known_now();
        let permit = shared.admit()?;
        shared.allow(&caller.tenant)?;
        // Before a replica is chosen: one that waits for a slow caller would be busy with nothing.
        let read = timeout(
            BODY_WITHIN,
            Sent::read(body, shared.config.largest_body_bytes),
        );
        let body = read.await.map_err(|_| Refusal::slow_body())?;
        let body = body.map_err(|error| Refusal::body(&error))?;
        let asked = Asked::of(parts.uri.path());
        let exchange = Self {
            shared,
            origin,
            parts,
            id,
            asked,
            uri: path(&asked, parts)?.into(),
        };
        if let Some(copy) = body.again()
            && let Some(way) = shared.shadow(&exchange.asked)
        {
            exchange.copy(copy, way);
        }
        let mut answer = exchange.answer(body).await?;
        answer.body_mut().hold(permit);
        Ok(answer)
    }

    /// Asks another version the same. Whatever it answers, nobody is told.
    fn copy(&self, body: Sent, way: Way<Arc<Lines>>) {
        let shared = Arc::clone(self.shared);
        let like = self.request(Sent::Whole(Bytes::new()));
        tokio::spawn(async move {
            let request = |body| {
                let mut request = Request::new(body);
                request.method_mut().clone_from(like.method());
                request.uri_mut().clone_from(like.uri());
                request.headers_mut().clone_from(like.headers());
                request
            };
            probes::ask(&shared, way, body, request).await;
        });
    }

    async fn answer(&self, mut body: Sent) -> Result<Response<Answer>, Refusal> {
        let (method, silence) = (&self.parts.method, self.shared.config.answer_within);
        let mut tried = Tried::default();
        // What the caller is told when nobody else can be asked.
        let mut told = None;
        // What has ended one replica is asked of one more at most.
        let mut has_broken_off = false;
        // Set when the request first meets an agent that is down.
        let mut wait_until: Option<Instant> = None;
        loop {
            let way = match self.choose(&mut tried).await {
                Ok(way) => way,
                Err(NoWay::AllTried) if tried.resume() => {
                    match self.shared.waiting.try_acquire() {
                        Ok(_room) => tokio::time::sleep(RECONNECT_INTERVAL).await,
                        // Too many wait already: the next failure is final.
                        Err(_) => wait_until = Some(Instant::now()),
                    }
                    continue;
                }
                Err(why) => return told.unwrap_or_else(|| Err(Refusal::no_way(&self.asked, &why))),
            };
            let mut under_way = UnderWay::begin(self.shared, way.ticket);
            let is_last = tried.count() + 1 == MOST_TRIES;
            let may_try_another =
                |whole: bool, failure| !is_last && may_be_repeated(method, whole, failure);
            let (failure, again) = match way.to.ask(body, |body| self.request(body), silence).await
            {
                Ok(Answered {
                    line,
                    response,
                    again,
                }) => {
                    let refuses = response.status() == StatusCode::SERVICE_UNAVAILABLE
                        && response.headers().contains_key(header::RETRY_AFTER);
                    let is_refused = refuses && may_try_another(again.is_some(), Failure::Refused);
                    under_way.answered(response.status());
                    let ticket = is_refused.then(|| under_way.refused());
                    let (mut head, incoming) = response.into_parts();
                    match Answer::pass(incoming, way.to, line, under_way, silence).await {
                        Ok(answer) => {
                            to_caller(&mut head.headers);
                            let answer = Ok(Response::from_parts(head, answer));
                            let (Some(ticket), Some(again)) = (ticket, again) else {
                                return answer;
                            };
                            tried.note(ticket, StatusCode::SERVICE_UNAVAILABLE.as_u16());
                            told = Some(answer);
                            body = again;
                            continue;
                        }
                        Err(broken) => {
                            under_way = broken;
                            (Failure::NoAnswer, again)
                        }
                    }
                }
                Err(Unanswered::Failed(failure, Some(again)))
                    if waits_for_agent(failure, &mut wait_until) =>
                {
                    tried.postpone(&under_way.passed_on(failure));
                    body = again;
                    continue;
                }
                Err(Unanswered::Failed(failure, again)) => (failure, again),
                Err(Unanswered::Caller(error)) => {
                    under_way.leave_out();
                    return Err(Refusal::body(&error));
                }
            };
            let mut refusal = Refusal::failed(&self.asked, failure);
            tracing::debug!(path = self.parts.uri.path(), ?failure, "a replica failed");
            let mut may_go_on = may_try_another(again.is_some(), failure);
            if failure == Failure::NoAnswer && again.is_some() && !may_go_on && !has_broken_off {
                has_broken_off = true;
                match self.why_it_broke_off(under_way.ticket()).await {
                    Some(None) => may_go_on = !is_last,
                    Some(Some(crash)) => refusal = Refusal::crashed(&self.asked, &crash),
                    None => {}
                }
            }
            match again {
                Some(again) if may_go_on => {
                    tried.note(under_way.passed_on(failure), refusal.status().as_u16());
                    told = Some(Err(refusal));
                    body = again;
                }
                _ => {
                    under_way.failed(failure, refusal.status());
                    return Err(refusal);
                }
            }
        }
    }

    /// Whether a replica that had begun with the request crashed by itself, and how: then the request may be the
    /// cause. `None` where it may not be begun twice in any case, or nobody knows.
    async fn why_it_broke_off(&self, ticket: &Ticket) -> Option<Option<String>> {
        let replica = self.shared.routing().stateless_replica(ticket)?;
        match self.shared.coordinator.replica_end(&replica).await {
            Ok(end) => Some(end.crash),
            Err(error) => {
                tracing::debug!(replica, %error, "nobody says what became of it");
                None
            }
        }
    }

    /// Chooses a replica; a first one is waited for.
    async fn choose(&self, tried: &mut Tried) -> Result<Way<Arc<Lines>>, NoWay> {
        let shared = self.shared;
        let mut choose = || shared.routing().choose(&self.asked, tried, shared.now_us());
        let chosen = choose();
        if !matches!(chosen, Err(NoWay::NoTable | NoWay::NotReady(_))) {
            return chosen;
        }
        let Ok(_room) = shared.waiting.try_acquire() else {
            return chosen;
        };
        let mut tables = shared.tables.subscribe();
        let is_asleep = shared.routing().begin_to_wait(&self.asked);
        let _wait = Wait(self);
        let held_for = if is_asleep {
            HELD_WHILE_IT_WAKES
        } else {
            HELD_FOR
        };
        let mut held = pin!(tokio::time::sleep(held_for));
        loop {
            let chosen = choose();
            if !matches!(chosen, Err(NoWay::NoTable | NoWay::NotReady(_))) {
                return chosen;
            }
            tokio::select! {
                _ = tables.changed() => {}
                () = &mut held => return chosen,
            }
        }
    }

    /// The request as a replica is sent it.
    fn request(&self, body: Sent) -> Request<Sent> {
        let mut request = Request::new(body);
        *request.method_mut() = self.parts.method.clone();
        *request.uri_mut() = self.uri.clone();
        *request.headers_mut() = to_replica(&self.parts.headers, self.origin, self.id.clone());
        request
    }
}

/// Whether a replica is tried again later, because its agent may be restarting. Sets the deadline on first use.
fn waits_for_agent(failure: Failure, deadline: &mut Option<Instant>) -> bool {
    let now = Instant::now();
    match failure {
        Failure::AgentDown => now < *deadline.get_or_insert(now + AGENT_RESTART_TIMEOUT),
        // All waiting requests connect at once when the agent is back, so a handshake may time out.
        Failure::NoConnection => deadline.is_some_and(|deadline| now < deadline),
        _ => false,
    }
}

/// A request that waits for a first replica, until this is dropped.
struct Wait<'a>(&'a Exchange<'a>);

impl Drop for Wait<'_> {
    fn drop(&mut self) {
        self.0.shared.routing().end_to_wait(&self.0.asked);
    }
}

/// What a replica is asked for: by default a prediction, and for whoever only looks, how to ask for one.
fn path(asked: &Asked<'_>, parts: &Parts) -> Result<PathAndQuery, Refusal> {
    let reads = parts.method == Method::GET || parts.method == Method::HEAD;
    let default = if reads { "/openapi.json" } else { "/predict" };
    let path = match (asked.rest, parts.uri.query()) {
        ("", None) => Ok(PathAndQuery::from_static(default)),
        ("", Some(query)) => PathAndQuery::try_from(format!("{default}?{query}")),
        (rest, None) => PathAndQuery::try_from(rest),
        (rest, Some(query)) => PathAndQuery::try_from(format!("{rest}?{query}")),
    };
    path.map_err(|_| Refusal::path(parts.uri.path()))
}
