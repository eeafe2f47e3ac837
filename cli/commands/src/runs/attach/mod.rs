//! Follows a run's state, metrics and log until it ends. No log bytes are lost or repeated across server restarts.
//! Ctrl-C detaches without stopping the run.

pub mod array;
mod causes;
mod display;
mod follow;

pub use follow::{
    FollowOptions, RECONNECT_TIMEOUT, ReadUntil, client_code, client_exit, log_path, watch,
    watch_array, watch_until,
};

use crate::costs::cost;
use cli_client::Client;
use cli_output::failure::{Failure, Outcome, exit};
use cli_output::{Printer, amounts};
use cli_views::plan;
use display::RunDisplay;
use follow::Event;
use platform_proto::http::{CostReport, PipelineView, RunView, TrackedRun};
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, watch as latest};

/// How long to wait for more log output after a run has ended. Bounded, because a lost node never finishes its log.
const LOG_DRAIN_TIMEOUT: Duration = Duration::from_secs(20);

/// Follows a run until it ends or Ctrl-C is pressed. Returns the run's exit code.
pub async fn attach(
    client: &Client,
    printer: &Printer,
    run: RunView,
    follow: FollowOptions,
) -> Outcome {
    let id = run.id.clone();
    // The channel buffers events while the terminal is slow. When it is full, the state and log streams pause.
    let (events, mut receiver) = mpsc::channel(64);
    let (newest, run_state) = latest::channel(run.clone());
    let retrying_client = client.with_retry_timeout(RECONNECT_TIMEOUT);
    let watch_task = tokio::spawn(follow::watch_events(
        retrying_client,
        id.clone(),
        // Wait for the run's uploads only if a summary will be printed.
        follow.summary,
        newest,
        events.clone(),
    ));
    let log_task = tokio::spawn(follow::log_events(
        client.clone(),
        id.clone(),
        follow.clone(),
        run_state,
        events,
    ));
    let mut display = RunDisplay::new(printer, &run, &follow);
    let outcome = display_loop(&mut receiver, &mut display).await;
    watch_task.abort();
    log_task.abort();
    let hint = display.close(follow.uploaded.as_deref());
    match outcome? {
        None => {
            printer.note(&format!(
                "detached; {id} continues\n  platform logs -f {id}\n  platform stop {id}"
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
                // The run ended without an exit code, so its log will not explain why. Report the platform's reason.
                let reason = ended.detail.as_deref().unwrap_or("no reason was reported");
                printer.failure(
                    &Failure::error(format!("{id} failed: {reason}"))
                        .hint(format!("platform runs show {id}")),
                );
            }
            Ok(client_exit(&ended))
        }
    }
}

/// Prints events until the run and its log have ended. Returns `None` if the user detached.
async fn display_loop(
    receiver: &mut mpsc::Receiver<Event>,
    display: &mut RunDisplay<'_>,
) -> Result<Option<RunView>, Failure> {
    let mut ended: Option<(RunView, Instant)> = None;
    let mut log_ended = false;
    let mut ticker = tokio::time::interval(Duration::from_millis(200));
    ticker.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
    let interrupted = tokio::signal::ctrl_c();
    tokio::pin!(interrupted);
    loop {
        tokio::select! {
            biased;
            _ = &mut interrupted => return Ok(None),
            event = receiver.recv() => match event {
                Some(Event::Updated(line)) => display.update(*line)?,
                Some(Event::Log(chunk)) => {
                    display.log(&chunk);
                    // The log is still arriving, so restart the idle timeout.
                    if let Some((_, since)) = &mut ended {
                        *since = Instant::now();
                    }
                }
                Some(Event::Attempt(number)) => display.attempt(number),
                Some(Event::Disconnected) => display.connection_lost(),
                Some(Event::LogEnded(complete)) => {
                    log_ended = true;
                    if !complete {
                        display.log_incomplete();
                    }
                }
                Some(Event::Ended(result)) => ended = Some(((*result)?, Instant::now())),
                None => log_ended = true,
            },
            _ = ticker.tick() => display.tick(),
        }
        if let Some((run, since)) = &ended {
            if !log_ended && since.elapsed() >= LOG_DRAIN_TIMEOUT {
                display.log_incomplete();
                log_ended = true;
            }
            if log_ended {
                return Ok(Some(run.clone()));
            }
        }
    }
}

/// Prints the run's final summary. Tracking data such as metrics is left out unless it arrives after a brief wait.
async fn summarise(client: &Client, printer: &Printer, ended: &RunView) {
    let short_timeout_client = client.with_retry_timeout(Duration::from_millis(300));
    // For a pipeline, summarise its steps, because results and costs are recorded on them.
    if ended.spec.launch.pipeline.is_some()
        && let Ok(pipeline) = short_timeout_client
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
            short_timeout_client.get::<RunView>(&run_path),
            short_timeout_client.get::<TrackedRun>(&tracked_path),
            short_timeout_client.get::<CostReport>(&cost_path)
        );
        let run = run.unwrap_or_else(|_| ended.clone());
        let tracking = tracked
            .as_ref()
            .is_ok_and(|tracked| tracked.status == "running");
        let cost_recorded = report.as_ref().map_or(true, |report| {
            team.is_none_or(|team| {
                run.cost_micro == 0
                    || report
                        .rows
                        .iter()
                        .any(|row| row.key == *team && row.cost_micro >= run.cost_micro)
            })
        });
        if (tracking || !cost_recorded) && Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(40)).await;
            continue;
        }
        printer.text(&plan::summary(
            &run,
            tracked.as_ref().ok(),
            report.as_ref().ok().filter(|_| cost_recorded),
            printer.out,
        ));
        return;
    }
}
