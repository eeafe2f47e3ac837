//! `platform runs show` prints a run's details. `platform runs explain` says why a run is waiting.

use cli_client::{Client, is_array, run_path};
use cli_output::failure::{Failure, Outcome, exit};
use cli_output::{Printer, amounts};
use platform_proto::http::{ArrayView, Explanation, RunView, TrackedRun};
use serde::Serialize;

/// A run's records from the scheduler and from the tracking store. At least one of the two is present.
#[derive(Debug, Serialize)]
pub(crate) struct RunDetails {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) run: Option<RunView>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) tracked: Option<TrackedRun>,
}

pub(crate) async fn fetch_run(client: &Client, run: &str) -> Result<RunDetails, Failure> {
    // Use a short timeout for tracking data, so that runs can still be shown while the tracking database is down.
    let short_timeout_client = client.with_retry_timeout(std::time::Duration::from_millis(300));
    let (view_path, tracked_path) = (format!("/v1/runs/{run}"), format!("/v1/tracking/{run}"));
    let (view, tracked) = futures::join!(
        client.get::<RunView>(&view_path),
        short_timeout_client.get::<TrackedRun>(&tracked_path)
    );
    match (view, tracked) {
        (Ok(view), tracked) => Ok(RunDetails {
            run: Some(view),
            tracked: tracked.ok(),
        }),
        // Fall back to tracking data: the scheduler has no record of nested runs or of runs outside the platform.
        (Err(failure), tracked) if matches!(failure.exit, exit::NOT_FOUND | exit::USAGE) => {
            let tracked = match tracked {
                Ok(tracked) if tracked.status == "deleted" && failure.exit == exit::NOT_FOUND => {
                    return Err(failure);
                }
                Ok(tracked) => tracked,
                // Tracking is the only source for this run, so retry with the normal timeout.
                Err(_) => client.get(&tracked_path).await.map_err(|_| failure)?,
            };
            Ok(RunDetails {
                run: None,
                tracked: Some(tracked),
            })
        }
        (Err(failure), _) => Err(failure),
    }
}

pub(crate) async fn show(client: &Client, printer: &Printer, run: &str) -> Outcome {
    if is_array(run) {
        let array: ArrayView = client.get(&run_path(run)).await?;
        return printer.finish(&array, |paint| cli_views::array(&array, paint));
    }
    let details = fetch_run(client, run).await?;
    printer.finish(&details, |paint| {
        cli_views::run(
            details.run.as_ref(),
            details.tracked.as_ref(),
            amounts::now_us(),
            paint,
        )
    })
}

pub(crate) async fn explain(client: &Client, printer: &Printer, run: &str) -> Outcome {
    let explanation: Explanation = client.get(&format!("/v1/runs/{run}/explain")).await?;
    printer.finish(&explanation, |paint| {
        cli_views::explanation(&explanation, amounts::now_us(), paint)
    })
}
