//! `platform deploy`: requests the release of a model version, and reports its progress and outcome.

use super::release::path;
use super::settings;
use crate::runs::attach::watch_until;
use crate::runs::submit::args::RunArgs;
use crate::runs::submit::project_file;
use clap::Args;
use cli_client::{Client, parse};
use cli_output::failure::{Failure, Outcome, exit};
use cli_output::{Printer, amounts};
use cli_project::templates;
use indicatif::ProgressBar;
use platform_proto::http::{
    DeploymentRequest, DeploymentView, MetricLatest, ModelView, ReleaseView, TrackedRun,
};
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;
use tokio::sync::mpsc;

const EXAMPLES: &str = "\
Examples:
  # deploy the current project's newest model to staging
  platform deploy

  # validate the newest version and serve it in staging
  platform deploy document-classifier

  # then roll it out gradually to production
  platform deploy document-classifier --production

  platform deploy churn --production --override memory=64G \\
      --reason \"the feature table is held in memory\"
  platform deploy churn --production --override 'metric=rmse<=3.5' \\
      --reason \"a regression has no accuracy\"

Overrides: replicas, gpus, cpu, memory, metric. Exceeding a default requires a reason. Deploying to \
production with one replica, or without validation, requires approval: platform approvals list";

/// `platform deploy`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct Deploy {
    /// Registered model [default: the current project's model]
    #[arg(value_name = "NAME")]
    pub name: Option<String>,
    /// Model version [default: the newest]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub version: Option<u64>,
    /// Promote to production after staging succeeds
    #[arg(long)]
    pub production: bool,
    /// Pool to run the replicas in
    #[arg(long, value_name = "POOL")]
    pub pool: Option<String>,
    /// Cost tag, such as team=nlp; repeatable [default: the training run's tags]
    #[arg(long = "tag", value_name = "KEY=VALUE", value_parser = parse::tag)]
    pub tags: Vec<(String, String)>,
    /// Override a default, such as memory=32G; repeatable
    #[arg(long = "override", value_name = "KEY=VALUE", value_parser = settings::serving_override)]
    pub overrides: Vec<settings::ServingOverride>,
    /// Reason to record with the release
    #[arg(long, value_name = "TEXT")]
    pub reason: Option<String>,
    /// Declare that the model keeps state between requests, which may justify a single replica
    #[arg(long)]
    pub stateful: bool,
    /// Skip validation; requires approval by a second person
    #[arg(long)]
    pub bypass_pipeline: bool,
    /// Return without waiting for the release
    #[arg(long, short)]
    pub detach: bool,
    /// Show the planned release without deploying it
    #[arg(long)]
    pub dry_run: bool,
}

/// Runs `platform deploy`.
pub async fn run(client: &Client, printer: &Printer, args: Deploy) -> Outcome {
    let mut tags = BTreeMap::new();
    let model = match args.name {
        Some(name) => name,
        None => {
            let folder = Path::new(".");
            let name = templates::project(folder)?.project_name;
            // Take cost tags from platform.toml, because a locally trained model has no run to inherit them from.
            tags.extend(project_file::apply_defaults(RunArgs::default(), folder)?.tags);
            name
        }
    };
    tags.extend(args.tags);
    let request = DeploymentRequest {
        model,
        version: args.version,
        production: args.production,
        pool: args.pool,
        tags,
        stateful: args.stateful,
        bypass_pipeline: args.bypass_pipeline,
        overrides: settings::serving_overrides(args.overrides),
        reason: args.reason,
        dry_run: args.dry_run,
    };
    deploy(client, printer, request, args.detach).await
}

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
    let name = request.model.clone();
    let dry_run = request.dry_run;
    if !dry_run && let Some(warnings) = warnings(client, &request).await {
        printer.note(&format!("warning: {warnings}"));
    }
    let deployment: DeploymentView = client.post("/v1/deployments", &request).await?;
    if dry_run || detach {
        printer.result(&deployment, |paint| {
            cli_views::deployment(&deployment, amounts::now_us(), paint)
        })?;
        if dry_run {
            printer.note("nothing was deployed");
        }
        return Ok(exit::DONE);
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
        Some(release) if release.state == "failed" => fetch_validation_error(client, release).await,
        _ => None,
    };
    finish(printer, &settled, version, validation_error)
}

/// Does a dry run of the deployment to get its warnings. Ignores errors, which the real request will report.
async fn warnings(client: &Client, request: &DeploymentRequest) -> Option<String> {
    let request = DeploymentRequest {
        dry_run: true,
        ..request.clone()
    };
    let planned = client.post("/v1/deployments", &request);
    let planned: DeploymentView = planned.await.ok()?;
    planned.releases.into_iter().next()?.detail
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
                let settled = settled?;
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
