//! Requests the release of a model or service, and reports its progress and outcome.

use super::release::path;
use crate::runs::attach::{ReadUntil, log_path, watch_until};
use cli_client::Client;
use cli_output::failure::{Failure, Outcome, exit};
use cli_output::tables::plain;
use cli_output::{Printer, amounts};
use indicatif::ProgressBar;
use platform_proto::http::{
    DeploymentRequest, DeploymentView, MetricLatest, ModelView, ReleaseView, TrackedRun,
};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::mpsc;

/// Interval for refreshing the progress line and polling for the validation run's tracking data.
const TICK_INTERVAL: Duration = Duration::from_millis(100);

/// Maximum wait for a finished run's last tracking records. A killed run never sends them.
const FINAL_RECORDS_TIMEOUT: Duration = Duration::from_secs(3);

/// Requests a release and, unless `detach` is set, waits for its outcome.
pub async fn deploy(
    client: &Client,
    printer: &Printer,
    request: DeploymentRequest,
    detach: bool,
) -> Outcome {
    let dry_run = DeploymentRequest {
        dry_run: true,
        ..request.clone()
    };
    // Ignore an error of the dry run, because the real request reports it.
    if !request.dry_run
        && let Ok(plan) = client.post("/v1/deployments", &dry_run).await
    {
        print_warnings(printer, &plan);
    }
    start(client, printer, request, detach).await
}

pub fn print_warnings(printer: &Printer, plan: &DeploymentView) {
    if let Some(warnings) = plan
        .releases
        .first()
        .and_then(|release| release.detail.as_ref())
    {
        printer.note(&format!("warning: {warnings}"));
    }
}

pub fn print(printer: &Printer, deployment: &DeploymentView, is_dry_run: bool) -> Outcome {
    printer.result(deployment, |paint| {
        cli_views::deployment(deployment, amounts::now_us(), paint)
    })?;
    if is_dry_run {
        printer.note("nothing was deployed");
    }
    Ok(exit::DONE)
}

/// Like [`deploy`], for a caller that has already shown the warnings.
pub async fn start(
    client: &Client,
    printer: &Printer,
    request: DeploymentRequest,
    detach: bool,
) -> Outcome {
    let name = request.model.clone();
    let deployment: DeploymentView = client.post("/v1/deployments", &request).await?;
    if request.dry_run || detach {
        return print(printer, &deployment, request.dry_run);
    }
    let version = match request.version {
        Some(version) => version,
        // The most recently requested release is the one just created.
        None => newest_release(&deployment).map_or(0, |release| release.version),
    };
    if !printer.json
        && let Ok(model) = client
            .get::<ModelView>(&format!("/v1/models/{}", cli_client::escape(&name)))
            .await
        && let Some(kind) = cli_views::model_kind(&model, version)
    {
        printer.text(&kind);
    }
    let settled = follow(client, printer, &name, version).await?;
    let validation_error = match find_release(&settled, version) {
        Some(release) if release.state == "failed" => {
            if let Some(run) = &release.last_run {
                print_log_tail(client, printer, run).await;
            }
            fetch_validation_error(client, release).await
        }
        _ => None,
    };
    finish(printer, &settled, version, validation_error)
}

/// Prints the end of a failed replica's log, which usually has the cause. Prints nothing if the log is unavailable.
async fn print_log_tail(client: &Client, printer: &Printer, run: &str) {
    const LINES: usize = 20;
    let path = log_path(run, None, 0, 0, ReadUntil::Ended);
    let Ok(Ok(log)) = tokio::time::timeout(FINAL_RECORDS_TIMEOUT, client.bytes(&path)).await else {
        return;
    };
    let log = String::from_utf8_lossy(&log);
    let mut lines: Vec<String> = log.lines().rev().take(LINES).map(plain).collect();
    lines.reverse();
    if !lines.is_empty() {
        printer.note(&format!("last output of {run}:\n  {}", lines.join("\n  ")));
    }
}

/// Returns the error that the validation run recorded, if the release failed during validation.
async fn fetch_validation_error(client: &Client, release: &ReleaseView) -> Option<String> {
    let last = release.steps.iter().rev().nth(1)?;
    let run = release
        .validation
        .as_ref()
        .filter(|_| last.state == "validating")?;
    wait_for_records(client, run).await?.error
}

/// Polls until an ended run's tracking data is complete. The last records arrive shortly after the run ends.
async fn wait_for_records(client: &Client, run: &str) -> Option<TrackedRun> {
    let poll = async {
        loop {
            let tracked = client
                .get::<TrackedRun>(&format!("/v1/tracking/{run}"))
                .await;
            match tracked {
                Ok(run) if run.ended_us.is_some() => return run,
                _ => tokio::time::sleep(TICK_INTERVAL).await,
            }
        }
    };
    tokio::time::timeout(FINAL_RECORDS_TIMEOUT, poll).await.ok()
}

fn newest_release(deployment: &DeploymentView) -> Option<&ReleaseView> {
    deployment
        .releases
        .iter()
        .max_by_key(|release| release.requested_us)
}

fn find_release(deployment: &DeploymentView, version: u64) -> Option<&ReleaseView> {
    deployment
        .releases
        .iter()
        .find(|release| release.version == version)
}

async fn follow(
    client: &Client,
    printer: &Printer,
    name: &str,
    version: u64,
) -> Result<DeploymentView, Failure> {
    // An unbounded channel is safe: a release changes only about ten times.
    let (sender, mut views) = mpsc::unbounded_channel();
    let (watcher, watch_path) = (client.clone(), format!("{}/watch", path(name)));
    let watching = async move {
        watch_until(&watcher, &watch_path, |deployment: &DeploymentView| {
            let is_last = find_release(deployment, version).is_none_or(|release| release.settled);
            // Sending cannot fail, because the receiver lives as long as this future.
            let _ = sender.send(deployment.clone());
            is_last
        })
        .await
    };
    tokio::pin!(watching);
    let mut progress = ReleaseProgress::new(printer);
    let mut ticks = tokio::time::interval(TICK_INTERVAL);
    loop {
        tokio::select! {
            settled = &mut watching => {
                let settled = settled.inspect_err(|_| {
                    progress.close();
                    printer.note(&format!(
                        "the rollout continues without this command; check it with: platform deployments show {name}"
                    ));
                })?;
                while let Ok(deployment) = views.try_recv() {
                    progress.update(client, &deployment, version).await?;
                }
                progress.close();
                return Ok(settled);
            }
            Some(deployment) = views.recv() => progress.update(client, &deployment, version).await?,
            _ = ticks.tick() => progress.tick(),
        }
    }
}

/// Interval for repeating an unchanged status line when there is no terminal.
const STATUS_INTERVAL_US: u64 = 30_000_000;

/// The last printed status and its time in microseconds.
#[derive(Default)]
struct StatusThrottle(Option<(String, u64)>);

impl StatusThrottle {
    /// Returns whether the status has changed or is due to be repeated.
    fn should_print(&mut self, status: &str, now_us: u64) -> bool {
        let is_repeat = self.0.as_ref().is_some_and(|(previous, at_us)| {
            previous == status && now_us.saturating_sub(*at_us) < STATUS_INTERVAL_US
        });
        if !is_repeat {
            self.0 = Some((status.to_owned(), now_us));
        }
        !is_repeat
    }
}

/// Shows release progress as a spinner on a terminal, or as plain lines otherwise.
struct ReleaseProgress<'a> {
    printer: &'a Printer,
    bar: Option<ProgressBar>,
    release: Option<ReleaseView>,
    /// Metrics of the validation run, fetched once it has succeeded.
    metrics: BTreeMap<String, MetricLatest>,
    has_metrics: bool,
    printed: usize,
    throttle: StatusThrottle,
}

impl<'a> ReleaseProgress<'a> {
    fn new(printer: &'a Printer) -> Self {
        Self {
            printer,
            bar: printer.live.then(|| printer.bar(0, "{spinner} {wide_msg}")),
            release: None,
            metrics: BTreeMap::new(),
            has_metrics: false,
            printed: 0,
            throttle: StatusThrottle::default(),
        }
    }

    async fn update(
        &mut self,
        client: &Client,
        deployment: &DeploymentView,
        version: u64,
    ) -> Result<(), Failure> {
        let Some(release) = find_release(deployment, version) else {
            return Ok(());
        };
        if self.printer.json {
            return self.printer.event(deployment);
        }
        if !self.has_metrics
            && let Some(run) = &release.validation
            && release.steps.iter().any(|step| step.state == "starting")
        {
            self.has_metrics = true;
            self.metrics = wait_for_records(client, run)
                .await
                .map(|run| run.metrics)
                .unwrap_or_default();
        }
        self.release = Some(release.clone());
        self.tick();
        Ok(())
    }

    fn tick(&mut self) {
        let Some(release) = &self.release else { return };
        let now_us = amounts::now_us();
        let stages = cli_views::stages(release, &self.metrics, now_us);
        let completed = stages.iter().take_while(|stage| stage.is_finished).count();
        for stage in stages.iter().take(completed).skip(self.printed) {
            let line = cli_views::stage_line(stage);
            match &self.bar {
                Some(bar) => bar.suspend(|| self.printer.text(&line)),
                None => self.printer.text(&line),
            }
        }
        self.printed = self.printed.max(completed);
        let stage = stages.get(completed);
        let current_line = stage.map(cli_views::stage_line).unwrap_or_default();
        let current_line = current_line.trim_end();
        match (&self.bar, stage) {
            (Some(bar), _) => {
                bar.set_message(current_line.to_owned());
                bar.tick();
            }
            (None, Some(stage)) => {
                let status = format!("{} {}", stage.title, stage.message);
                if self.throttle.should_print(&status, now_us) {
                    self.printer.note(current_line);
                }
            }
            (None, None) => {}
        }
    }

    fn close(&mut self) {
        if let Some(bar) = self.bar.take() {
            bar.finish_and_clear();
        }
    }
}

/// Reports the final state of the release.
fn finish(
    printer: &Printer,
    deployment: &DeploymentView,
    version: u64,
    validation_error: Option<String>,
) -> Outcome {
    let Some(release) = find_release(deployment, version) else {
        return Err(Failure::error(format!(
            "{} v{version} was replaced by a concurrent deploy",
            deployment.model
        )));
    };
    let name = &deployment.model;
    match release.state.as_str() {
        "failed" => {
            let detail = || release.detail.clone();
            let reason = validation_error
                .or_else(detail)
                .unwrap_or_else(|| "unknown error".to_owned());
            Err(
                Failure::error(format!("failed to deploy {name} v{version}: {reason}")).hint(
                    format!("view the logs: platform deployments logs {name} --version {version}"),
                ),
            )
        }
        "retired" => Err(Failure::error(format!(
            "{name} v{version} is no longer served: it was stopped or replaced by another version"
        ))
        .hint(format!(
            "view the history: platform deployments history {name}"
        ))),
        "awaiting-approval" => {
            printer.note(&format!(
                "approval required: {}\na second person can approve with: platform approvals approve \
                 {name}/v{version}",
                release.approval.iter().flat_map(|approval| &approval.needed_for).cloned().collect::<Vec<_>>().join("; ")
            ));
            Ok(exit::DONE)
        }
        _ if printer.json => Ok(exit::DONE),
        _ => {
            printer.text(&cli_views::deployed(deployment, release, printer.out));
            Ok(exit::DONE)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prints_status_on_change_and_at_intervals() {
        let mut throttle = StatusThrottle::default();
        let printed: Vec<bool> = [
            ("validating", 0),
            ("validating", STATUS_INTERVAL_US - 1),
            ("validating waits for a GPU", STATUS_INTERVAL_US),
            ("validating waits for a GPU", STATUS_INTERVAL_US + 1),
            ("validating waits for a GPU", STATUS_INTERVAL_US * 2),
        ]
        .into_iter()
        .map(|(status, now_us)| throttle.should_print(status, now_us))
        .collect();
        assert_eq!(printed, [true, false, true, false, true]);
    }
}
