//! Asks quiet versions that are on trial for the example that they were registered with.

use super::in_flight::UnderWay;
use super::response_body::Answer;
use crate::core::{Failure, Way};
use crate::state::Shared;
use crate::upstream::pool::{Lines, Unanswered};
use crate::upstream::request_body::Sent;
use bytes::Bytes;
use http::{HeaderValue, Method, Request, StatusCode, Uri, header};
use http_body_util::BodyExt as _;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Twenty times a second, which is as often as any version is asked.
const LOOKS_EVERY: Duration = Duration::from_millis(50);

/// Asks whenever it is due, until told to stop.
pub async fn run(shared: Arc<Shared>, stops: CancellationToken) {
    let mut tables = shared.tables.subscribe();
    let mut looks = tokio::time::interval(LOOKS_EVERY);
    looks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        // Nothing turns while nothing is on trial.
        let has_trials = shared.routing().has_trials();
        let waits = async {
            match has_trials {
                true => drop(looks.tick().await),
                false => drop(tables.changed().await),
            }
        };
        if stops.run_until_cancelled(waits).await.is_none() {
            return;
        }
        let trials = shared.routing().trials(shared.now_us());
        for way in trials {
            let shared = Arc::clone(&shared);
            let nothing = Sent::Whole(Bytes::new());
            tokio::spawn(async move { ask(&shared, way, nothing, request).await });
        }
    }
}

/// Asks a replica for an answer that nobody waits for: how it does is all that counts.
pub async fn ask(
    shared: &Arc<Shared>,
    way: Way<Arc<Lines>>,
    body: Sent,
    request: impl Fn(Sent) -> Request<Sent>,
) {
    let mut under_way = UnderWay::begin(shared, way.ticket);
    let silence = shared.config.answer_within;
    let answered = match way.to.ask(body, request, silence).await {
        Ok(answered) => answered,
        Err(Unanswered::Failed(Failure::Silent, _)) => {
            return under_way.failed(Failure::Silent, StatusCode::GATEWAY_TIMEOUT);
        }
        // Says nothing about the version, and must not roll it back.
        Err(Unanswered::Failed(Failure::AgentDown, _)) => {
            return drop(under_way.passed_on(Failure::AgentDown));
        }
        Err(Unanswered::Failed(failure, _)) => {
            return under_way.failed(failure, StatusCode::BAD_GATEWAY);
        }
        Err(Unanswered::Caller(_)) => return under_way.leave_out(),
    };
    under_way.answered(answered.response.status());
    match answered.response.status() {
        StatusCode::NOT_FOUND => return under_way.had_nothing_to_answer(),
        // It has enough to do with others.
        StatusCode::SERVICE_UNAVAILABLE => return drop(under_way.passed_on(Failure::Refused)),
        _ => {}
    }
    let body = answered.response.into_body();
    match Answer::pass(body, way.to, answered.line, under_way, silence).await {
        Ok(answer) => drop(answer.collect().await),
        Err(under_way) => under_way.failed(Failure::NoAnswer, StatusCode::BAD_GATEWAY),
    }
}

fn request(body: Sent) -> Request<Sent> {
    let mut request = Request::new(body);
    *request.method_mut() = Method::POST;
    *request.uri_mut() = Uri::from_static("/example");
    let headers = request.headers_mut();
    headers.insert(header::HOST, HeaderValue::from_static("gateway"));
    headers.insert(header::CONTENT_LENGTH, HeaderValue::from_static("0"));
    request
}
