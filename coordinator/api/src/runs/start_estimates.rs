//! What a waiting run has before it, found by planning on a copy beside what serves everybody.

use crate::server::{ApiError, App};
use coordinator_core::commands::{self, Command};
use coordinator_core::state::{Event, State};
use coordinator_scheduler::Trial;
use coordinator_scheduler::forecast::{self, Durations, Start};
use platform_spec::RunId;
use platform_spec::runs::estimates::Outlook;

/// The outlook of a run that waits; `None` when it does not.
pub async fn of_run(app: &App, run: RunId) -> Result<Option<Outlook>, ApiError> {
    let (copy, durations) = app
        .driver
        .read(|state| (state.live_copy(), Durations::of(state)));
    beside(move || forecast::outlook(copy, &durations, run, coordinator_driver::now_us())).await
}

/// The outlook that a run would have if it were queued now.
pub async fn of_submit(app: &App, submit: commands::Submit) -> Result<Option<Outlook>, ApiError> {
    let (copy, durations) = app
        .driver
        .read(|state| (state.live_copy(), Durations::of(state)));
    let outlook = beside(move || {
        let (trial, run) = queued(copy, submit)?;
        let (state, now_us) = trial.into_parts();
        forecast::outlook(state, &durations, run, now_us)
    })
    .await?;
    Ok(outlook)
}

/// Whether a run would start at once if it were queued now.
pub async fn start_of(app: &App, submit: commands::Submit) -> Result<Option<Start>, ApiError> {
    let copy = app.driver.read(State::live_copy);
    beside(move || {
        let (trial, run) = queued(copy, submit)?;
        forecast::start_of(trial, run)
    })
    .await
}

/// Queues a run on a copy of the state. The run must have been admitted, and must not be held.
fn queued(copy: State, mut submit: commands::Submit) -> Option<(Trial, RunId)> {
    // The copy has neither secrets nor ended runs, and would reject references to them.
    submit.spec.secrets.clear();
    submit.spec.after.clear();
    let mut trial = Trial::new(copy, coordinator_driver::now_us());
    let events = trial.apply(Command::Submit(submit));
    let run = events.iter().find_map(|event| match event {
        Event::RunQueued { run, .. } => Some(*run),
        _ => None,
    })?;
    Some((trial, run))
}

/// Off the threads that serve.
async fn beside<T: Send + 'static>(
    look: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ApiError> {
    let started = std::time::Instant::now();
    let outlook = tokio::task::spawn_blocking(look)
        .await
        .map_err(|_| ApiError::unavailable("the look ahead did not end well"))?;
    let seconds = started.elapsed().as_secs_f64();
    metrics::histogram!("coordinator_start_estimate_seconds").record(seconds);
    // The released name, which dashboards may use.
    metrics::histogram!("coordinator_outlook_seconds").record(seconds);
    Ok(outlook)
}
