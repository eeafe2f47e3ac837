//! Streams an update whenever a run or its metrics change, until the run ends.

use super::convert::run;
use super::handlers::visible_run;
use crate::server::params::run_id;
use crate::server::streaming::{BodySender, JsonLines};
use crate::server::{ApiError, App, Call, Identity};
use crate::tracking::{annotations, handlers, pending_uploads};
use axum::extract::{Path, Query};
use platform_proto::http::{RunView, WatchLine};
use platform_spec::RunId;
use schemars::JsonSchema;
use serde::Deserialize;
use std::time::Duration;
use tokio::sync::broadcast;

/// Minimum time between metric updates. Faster updates would be of no use in a terminal.
const METRICS_INTERVAL: Duration = Duration::from_millis(200);
/// How often to poll for metrics. Needed because no notification arrives when another coordinator writes them.
const METRICS_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How long to wait for a finished run's uploads before telling an older client that the run has ended. Such clients do
/// not know `is_settling` and treat that update as final, so the wait is longer than for current clients.
const LEGACY_SETTLING_DELAY: Duration = Duration::from_secs(5);
const SETTLING_DELAY: Duration = Duration::from_millis(300);
/// Maximum updates buffered for a slow client. When the buffer is full, intermediate updates are skipped.
const MAX_BUFFERED_LINES: usize = 16;

/// Client capabilities.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct WatchQuery {
    /// Whether the client supports `is_settling`, which marks a finished run's line as not yet final.
    #[serde(default)]
    settling: bool,
}

/// GET /v1/runs/{run}/watch. Streams changes to a run's state and metrics, until the run ends.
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
    app.archive()
        .read_run(id, |state| visible_run(state, &identity, id).map(|_| ()))
        .await??;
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
        let mut line = view(app, identity, id).await?;
        if line.run.ended_us.is_some() {
            return finish(app, identity, id, last.as_ref(), timeout, lines).await;
        }
        if let Some(last) = &last {
            copy_recorded(last, &mut line);
        }
        if metrics_due {
            add_recorded(app, &name, &mut line).await;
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

/// Carries over what came from the database, which is read less often than the state.
fn copy_recorded(last: &WatchLine, line: &mut WatchLine) {
    line.metrics.clone_from(&last.metrics);
    line.progress.clone_from(&last.progress);
    line.run.spec.name.clone_from(&last.run.spec.name);
    line.run.added_tags.clone_from(&last.run.added_tags);
    line.run.note.clone_from(&last.run.note);
}

/// Adds the latest metrics and annotations. Tracking store errors are ignored, so that the watch continues.
async fn add_recorded(app: &App, name: &str, line: &mut WatchLine) {
    if let Ok((latest, progress)) = app.tracking.latest(name).await {
        line.metrics = handlers::latest_view(latest);
        line.progress = progress;
        annotations::apply_to(app, vec![&mut line.run]).await;
    }
}

/// Sends the final update once the run's uploads finish. If that takes over `timeout`, sends a provisional one first.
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

/// Builds the update for a finished run, with its latest metrics.
async fn ended_line(
    app: &App,
    identity: &Identity,
    id: RunId,
    last: Option<&WatchLine>,
    is_settling: bool,
) -> Result<WatchLine, ApiError> {
    let mut line = view(app, identity, id).await?;
    if let Some(last) = last {
        copy_recorded(last, &mut line);
    }
    add_recorded(app, &id.to_string(), &mut line).await;
    line.is_settling = is_settling;
    Ok(line)
}

/// Returns whether two updates differ, ignoring the run's cost, which grows continuously.
fn differs(last: &WatchLine, line: &WatchLine) -> bool {
    last.run.state != line.run.state
        || last.run.detail != line.run.detail
        || last.run.attempts != line.run.attempts
        || last.run.spec != line.run.spec
        || last.run.hold != line.run.hold
        || last.run.added_tags != line.run.added_tags
        || last.run.note != line.run.note
        || last.metrics != line.metrics
        || last.progress != line.progress
}

async fn view(app: &App, identity: &Identity, id: RunId) -> Result<WatchLine, ApiError> {
    app.archive()
        .read_run(id, |state| {
            let run = visible_run(state, identity, id)?;
            Ok(WatchLine {
                index: state.index(),
                run: RunView {
                    unsent: pending_uploads::view(app, state, id),
                    ..run::live_run_view(app, state, identity, run, coordinator_driver::now_us())
                },
                metrics: std::collections::BTreeMap::new(),
                progress: None,
                is_settling: false,
            })
        })
        .await?
}
