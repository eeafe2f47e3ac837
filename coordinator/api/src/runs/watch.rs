//! Watching one run: a line whenever it or its metrics change, until it has ended.

use super::convert::run;
use super::handlers::visible_run;
use crate::server::params::run_id;
use crate::server::streaming::{BodySender, JsonLines};
use crate::server::{ApiError, App, Call, Identity};
use crate::tracking::{handlers, pending_uploads};
use axum::extract::{Path, Query};
use platform_proto::http::{RunView, WatchLine};
use platform_spec::RunId;
use schemars::JsonSchema;
use serde::Deserialize;
use std::time::Duration;
use tokio::sync::broadcast;

/// Shortest time between two lines with new metrics: a terminal shows no more.
const METRICS_INTERVAL: Duration = Duration::from_millis(200);
/// How often to look for metrics that another coordinator has stored in a shared database, because this one gets no
/// notice.
const METRICS_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How long to hold back the line of an ended run while its node still sends records. Clients that do not read
/// `is_settling` take this line for the last, so it waits longer for them.
const LEGACY_SETTLING_DELAY: Duration = Duration::from_secs(5);
const SETTLING_DELAY: Duration = Duration::from_millis(300);
/// Lines that wait for a slow reader. Beyond that the watch pauses, and continues with the newest state.
const MAX_BUFFERED_LINES: usize = 16;

/// Features of the client.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct WatchQuery {
    /// Whether the client reads `is_settling`: a line of an ended run may then not be the last.
    #[serde(default)]
    settling: bool,
}

/// GET /v1/runs/{run}/watch.
pub async fn watch(
    Call { app, identity }: Call,
    Path(run): Path<String>,
    Query(query): Query<WatchQuery>,
) -> Result<JsonLines<WatchLine>, ApiError> {
    let id = run_id(&run)?;
    let timeout = match query.settling {
        true => SETTLING_DELAY,
        false => LEGACY_SETTLING_DELAY,
    };
    app.driver
        .read(|state| visible_run(state, &identity, id).map(|_| ()))?;
    Ok(JsonLines::new(
        MAX_BUFFERED_LINES,
        move |lines| async move { follow(&app, &identity, id, timeout, &lines).await },
    ))
}

async fn follow(
    app: &App,
    identity: &Identity,
    id: RunId,
    timeout: Duration,
    lines: &BodySender<WatchLine>,
) -> Result<(), ApiError> {
    let mut applied = app.driver.watch();
    let mut tracked = app.tracking.changed();
    let name = id.to_string();
    let mut last: Option<WatchLine> = None;
    let mut last_metrics_at = tokio::time::Instant::now();
    let mut metrics_due = true;
    loop {
        applied.borrow_and_update();
        let mut line = view(app, identity, id)?;
        if line.run.ended_us.is_some() {
            return finish(app, identity, id, last.as_ref(), timeout, lines).await;
        }
        if let Some(last) = &last {
            line.metrics.clone_from(&last.metrics);
            line.progress.clone_from(&last.progress);
        }
        if metrics_due {
            add_metrics(app, &name, &mut line).await;
            metrics_due = false;
            last_metrics_at = tokio::time::Instant::now();
        }
        if last.as_ref().is_none_or(|last| differs(last, &line)) {
            if !lines.send_json(&line).await? {
                return Ok(());
            }
            last = Some(line);
        }
        loop {
            tokio::select! {
                changed = applied.changed() => {
                    changed.map_err(|_| ApiError::unavailable("the coordinator is stopping"))?;
                    break;
                }
                event = tracked.recv(), if !metrics_due => match event {
                    Ok(run) if run != name => {}
                    Err(broadcast::error::RecvError::Closed) => {
                        return Err(ApiError::unavailable("the coordinator is stopping"));
                    }
                    Ok(_) | Err(broadcast::error::RecvError::Lagged(_)) => metrics_due = true,
                },
                () = tokio::time::sleep_until(last_metrics_at + METRICS_INTERVAL), if metrics_due => break,
                () = tokio::time::sleep_until(last_metrics_at + METRICS_POLL_INTERVAL), if !metrics_due => metrics_due = true,
                () = lines.closed() => return Ok(()),
            }
        }
        metrics_due = metrics_due && last_metrics_at.elapsed() >= METRICS_INTERVAL;
    }
}

/// If the tracking store is unavailable, the line has no metrics: the run and its watch continue.
async fn add_metrics(app: &App, name: &str, line: &mut WatchLine) {
    if let Ok((latest, progress)) = app.tracking.latest(name).await {
        line.metrics = handlers::latest_view(latest);
        line.progress = progress;
    }
}

/// Sends the last lines: one after the run has ended if its records take longer than `patience` to arrive, and one when
/// all have arrived.
async fn finish(
    app: &App,
    identity: &Identity,
    id: RunId,
    last: Option<&WatchLine>,
    timeout: Duration,
    lines: &BodySender<WatchLine>,
) -> Result<(), ApiError> {
    let mut sent = std::pin::pin!(pending_uploads::wait_for_uploads(app, |_| vec![id]));
    match tokio::time::timeout(timeout, &mut sent).await {
        Ok(sent) => sent?,
        Err(_) => {
            if !lines
                .send_json(&ended_line(app, identity, id, last, true).await?)
                .await?
            {
                return Ok(());
            }
            tokio::select! {
                sent = sent => sent?,
                () = lines.closed() => return Ok(()),
            }
        }
    }
    lines
        .send_json(&ended_line(app, identity, id, last, false).await?)
        .await?;
    Ok(())
}

/// A line of a run that has ended, with the newest metrics.
async fn ended_line(
    app: &App,
    identity: &Identity,
    id: RunId,
    last: Option<&WatchLine>,
    is_settling: bool,
) -> Result<WatchLine, ApiError> {
    let mut line = view(app, identity, id)?;
    if let Some(last) = last {
        line.metrics.clone_from(&last.metrics);
        line.progress.clone_from(&last.progress);
    }
    add_metrics(app, &id.to_string(), &mut line).await;
    line.is_settling = is_settling;
    Ok(line)
}

/// Whether two views differ in more than the cost, which grows all the time.
fn differs(last: &WatchLine, line: &WatchLine) -> bool {
    last.run.state != line.run.state
        || last.run.detail != line.run.detail
        || last.run.attempts != line.run.attempts
        || last.metrics != line.metrics
        || last.progress != line.progress
}

fn view(app: &App, identity: &Identity, id: RunId) -> Result<WatchLine, ApiError> {
    app.driver.read(|state| {
        let run = visible_run(state, identity, id)?;
        Ok(WatchLine {
            index: state.index(),
            run: RunView {
                unsent: pending_uploads::view(app, state, id),
                ..run::run_view(state, identity, run, coordinator_driver::now_us())
            },
            metrics: std::collections::BTreeMap::new(),
            progress: None,
            is_settling: false,
        })
    })
}
