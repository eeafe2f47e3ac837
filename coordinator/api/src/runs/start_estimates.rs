//! Estimates when a queued run will start, by running the scheduler on a copy of the state.

use crate::server::{ApiError, App};
use coordinator_core::commands::{self, Command};
use coordinator_core::state::{Event, State};
use coordinator_scheduler::DryRun;
use coordinator_scheduler::forecast::{self, Durations, Start};
use platform_spec::RunId;
use platform_spec::runs::estimates::StartEstimate;

/// Estimates when a run will start. Returns `None` if the run is not queued.
pub async fn for_run(app: &App, run: RunId) -> Result<Option<StartEstimate>, ApiError> {
    let (copy, durations) = app
        .driver
        .read(|state| (state.live_copy(), Durations::of(state)));
    run_blocking(move || {
        forecast::start_estimate(copy, &durations, run, coordinator_driver::now_us())
    })
    .await
}

/// Estimates the start of a run as if it were submitted now.
pub async fn for_submission(
    app: &App,
    submit: commands::Submit,
) -> Result<Option<StartEstimate>, ApiError> {
    let (copy, durations) = app
        .driver
        .read(|state| (state.live_copy(), Durations::of(state)));
    let estimate = run_blocking(move || {
        let (simulation, run) = simulate_submit(copy, submit)?;
        let (state, now_us) = simulation.into_parts();
        forecast::start_estimate(state, &durations, run, now_us)
    })
    .await?;
    Ok(estimate)
}

/// Predicts whether a run would start immediately if it were submitted now.
pub async fn predict_start(app: &App, submit: commands::Submit) -> Result<Option<Start>, ApiError> {
    let copy = app.driver.read(State::live_copy);
    run_blocking(move || {
        let (simulation, run) = simulate_submit(copy, submit)?;
        forecast::predict_start(simulation, run)
    })
    .await
}

/// Queues a run on a copy of the state. The run must have been admitted, and must not be held.
fn simulate_submit(copy: State, mut submit: commands::Submit) -> Option<(DryRun, RunId)> {
    // Remove references to secrets and finished runs. The copied state has neither, so it would reject the run.
    submit.spec.secrets.clear();
    submit.spec.after.clear();
    let mut simulation = DryRun::new(copy, coordinator_driver::now_us());
    let events = simulation.apply(Command::Submit(submit));
    let run = events.iter().find_map(|event| match event {
        Event::RunQueued { run, .. } => Some(*run),
        _ => None,
    })?;
    Some((simulation, run))
}

/// Runs a simulation on the blocking pool and records its duration.
async fn run_blocking<T: Send + 'static>(
    simulate: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ApiError> {
    let started = std::time::Instant::now();
    let estimate = tokio::task::spawn_blocking(simulate)
        .await
        .map_err(|_| ApiError::unavailable("failed to estimate the start time"))?;
    let seconds = started.elapsed().as_secs_f64();
    metrics::histogram!("coordinator_start_estimate_seconds").record(seconds);
    // Deprecated metric name, kept for existing dashboards.
    metrics::histogram!("coordinator_outlook_seconds").record(seconds);
    Ok(estimate)
}
