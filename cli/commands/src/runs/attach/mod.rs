//! Watches a run to its end: its states, its metrics and its log, through restarts of the platform,
//! with no byte of the log lost or repeated. Ctrl-C leaves; the run goes on.

pub mod array;
mod causes;
mod display;
mod follow;

pub use follow::{
    Follow, RECONNECT, Until, client_code, client_exit, log_path, watch, watch_array, watch_until,
};

use crate::costs::cost;
use cli_client::Client;
use cli_output::failure::{Failure, Outcome, exit};
use cli_output::{Printer, amounts};
use cli_views::plan;
use display::Display;
use follow::Event;
use platform_proto::http::{CostReport, PipelineView, RunView, TrackedRun};
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, watch as latest};

/// After a run has ended its log follows within moments; a node that is gone never sends the rest.
const LOG_AFTER_END: Duration = Duration::from_secs(20);

/// Shows a run until it ends or Ctrl-C is pressed; answers with the run's own exit code.
pub async fn attach(client: &Client, printer: &Printer, run: RunView, follow: Follow) -> Outcome {
    let id = run.id.clone();
    // Enough to keep both connections busy while a terminal scrolls; beyond it they wait.
    let (events, mut heard) = mpsc::channel(64);
    let (newest, seen) = latest::channel(run.clone());
    let patient = client.with_patience(RECONNECT);
    let watching = tokio::spawn(follow::watch_events(
        patient,
        id.clone(),
        // Who reads the log alone has it all before that.
        follow.summary,
        newest,
        events.clone(),
    ));
    let reading = tokio::spawn(follow::log_events(
        client.clone(),
        id.clone(),
        follow.clone(),
        seen,
        events,
    ));
    let mut display = Display::new(printer, &run, &follow);
    let outcome = show(&mut heard, &mut display).await;
    watching.abort();
    reading.abort();
    let hint = display.close(follow.sent.as_deref());
    match outcome? {
        None => {
            printer.note(&format!(
                "detached; {id} goes on\n  platform logs -f {id}\n  platform stop {id}"
            ));
            Ok(exit::DETACHED)
        }
        Some(ended) => {
            if follow.summary && !printer.json && !printer.quiet {
                summarise(client, printer, &ended).await;
            } else if !follow.summary {
                printer.note(&format!("{} {}", ended.id, printer.err.state(&ended.state)));
            }
            if let Some(hint) = hint.filter(|_| ended.state == "failed") {
                printer.note(&format!("hint: {hint}"));
            }
            if follow.summary && !ended.unsent.is_empty() {
                printer.note(&cli_views::unsent(&ended));
            }
            if printer.quiet && ended.exit_code.is_none() && ended.state == "failed" {
                // It never spoke for itself, so its log does not say why.
                let why = ended.detail.as_deref().unwrap_or("for no reason it gave");
                printer.failure(
                    &Failure::error(format!("{id} failed: {why}"))
                        .hint(format!("platform runs show {id}")),
                );
            }
            Ok(client_exit(&ended))
        }
    }
}

/// The one loop that prints. `None`: detached.
async fn show(
    heard: &mut mpsc::Receiver<Event>,
    display: &mut Display<'_>,
) -> Result<Option<RunView>, Failure> {
    let mut ended: Option<(RunView, Instant)> = None;
    let mut log_ended = false;
    let mut beat = tokio::time::interval(Duration::from_millis(200));
    beat.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
    let interrupted = tokio::signal::ctrl_c();
    tokio::pin!(interrupted);
    loop {
        tokio::select! {
            biased;
            _ = &mut interrupted => return Ok(None),
            event = heard.recv() => match event {
                Some(Event::Seen(line)) => display.seen(*line)?,
                Some(Event::Log(chunk)) => {
                    display.log(&chunk);
                    // The rest is still coming: only silence counts against it.
                    if let Some((_, since)) = &mut ended {
                        *since = Instant::now();
                    }
                }
                Some(Event::Attempt(number)) => display.attempt(number),
                Some(Event::Lost) => display.lost(),
                Some(Event::LogEnded(whole)) => {
                    log_ended = true;
                    if !whole {
                        display.log_incomplete();
                    }
                }
                Some(Event::Ended(result)) => ended = Some(((*result)?, Instant::now())),
                None => log_ended = true,
            },
            _ = beat.tick() => display.beat(),
        }
        if let Some((run, since)) = &ended {
            if !log_ended && since.elapsed() >= LOG_AFTER_END {
                display.log_incomplete();
                log_ended = true;
            }
            if log_ended {
                return Ok(Some(run.clone()));
            }
        }
    }
}

/// The last words. Tracking may be a moment behind the run's end, and may be down: it is waited for
/// briefly and done without.
async fn summarise(client: &Client, printer: &Printer, ended: &RunView) {
    let hurried = client.with_patience(Duration::from_millis(300));
    // What a pipeline has done and cost is in its steps.
    if ended.spec.launch.pipeline.is_some()
        && let Ok(pipeline) = hurried
            .get::<PipelineView>(&format!("/v1/pipelines/{}", ended.id))
            .await
    {
        return printer.text(&cli_views::pipeline(
            &pipeline,
            false,
            amounts::now_us(),
            printer.out,
        ));
    }
    let deadline = Instant::now() + Duration::from_millis(1500);
    let (run_path, tracked_path) = (
        format!("/v1/runs/{}", ended.id),
        format!("/v1/tracking/{}", ended.id),
    );
    let team = ended.spec.tags.get("team");
    let now_us = amounts::now_us();
    let cost_path = cost::path("team", now_us.saturating_sub(30 * 86_400_000_000), None);
    loop {
        let (run, tracked, report) = futures::join!(
            hurried.get::<RunView>(&run_path),
            hurried.get::<TrackedRun>(&tracked_path),
            hurried.get::<CostReport>(&cost_path)
        );
        let run = run.unwrap_or_else(|_| ended.clone());
        let tracking = tracked
            .as_ref()
            .is_ok_and(|tracked| tracked.status == "running");
        let counted = report.as_ref().map_or(true, |report| {
            team.is_none_or(|team| {
                run.cost_micro == 0
                    || report
                        .rows
                        .iter()
                        .any(|row| row.key == *team && row.cost_micro >= run.cost_micro)
            })
        });
        if (tracking || !counted) && Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(40)).await;
            continue;
        }
        printer.text(&plan::summary(
            &run,
            tracked.as_ref().ok(),
            report.as_ref().ok().filter(|_| counted),
            printer.out,
        ));
        return;
    }
}
