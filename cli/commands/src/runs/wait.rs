//! `platform runs wait`: blocks until the given runs and arrays have ended.

use super::attach::{RECONNECT_TIMEOUT, client_code, client_exit, watch, watch_array};
use cli_client::{Client, is_array, run_path};
use cli_output::Printer;
use cli_output::failure::{Failure, Outcome, exit};
use platform_proto::http::{ArrayView, RunView};
use platform_spec::duration_ms;
use serde::Serialize;
use std::time::Duration;

/// Waits for all runs to end and returns the first non-zero exit code, in argument order.
pub async fn wait(
    client: &Client,
    printer: &Printer,
    runs: &[String],
    timeout_ms: Option<u64>,
) -> Outcome {
    // Fail early on an unknown run, before waiting for any of them.
    for run in runs {
        client.get::<serde_json::Value>(&run_path(run)).await?;
    }
    let retrying_client = client.with_retry_timeout(RECONNECT_TIMEOUT);
    let ended = futures::future::try_join_all(runs.iter().map(|run| {
        let retrying_client = retrying_client.clone();
        async move {
            Ok::<_, Failure>(if is_array(run) {
                WaitResult::Array(Box::new(watch_array(&retrying_client, run, |_| {}).await?))
            } else {
                WaitResult::Run(Box::new(watch(&retrying_client, run, true, |_| {}).await?))
            })
        }
    }));
    let ended = match timeout_ms {
        None => ended.await?,
        Some(ms) => tokio::time::timeout(Duration::from_millis(ms), ended)
            .await
            .map_err(|_| {
                Failure::unavailable(format!(
                    "timed out after {} waiting for runs to end",
                    duration_ms(ms)
                ))
                .hint(format!(
                    "the runs continue; to keep waiting: platform runs wait {}",
                    runs.join(" ")
                ))
            })??,
    };
    let mut code = exit::DONE;
    for ended in &ended {
        let (line, run_code) = match ended {
            WaitResult::Run(run) => {
                let reason = run
                    .detail
                    .as_deref()
                    .map(|reason| format!(": {reason}"))
                    .unwrap_or_default();
                let state = printer.out.state(&run.state);
                if !run.unsent.is_empty() {
                    printer.note(&cli_views::unsent(run));
                }
                (format!("{} {state}{reason}", run.id), client_exit(run))
            }
            WaitResult::Array(array) => {
                let state = printer.out.state(&array.state);
                let progress = cli_views::array_progress(array);
                let line = format!("{} {state}: {progress}", array.id);
                (line, client_code(array.client_exit_code))
            }
        };
        if printer.json {
            printer.event(ended)?;
        } else if !printer.quiet {
            printer.text(&line);
        }
        if code == exit::DONE {
            code = run_code;
        }
    }
    Ok(code)
}

#[derive(Serialize)]
#[serde(untagged)]
enum WaitResult {
    Run(Box<RunView>),
    Array(Box<ArrayView>),
}
