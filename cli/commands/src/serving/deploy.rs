//! `platform deploy`: asks for a release and shows how far it is, stage by stage, until it is served or not.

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
    /// Registered model [default: that of the project in this folder]
    #[arg(value_name = "NAME")]
    pub name: Option<String>,
    /// Its version [default: the newest]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub version: Option<u64>,
    /// Go on into production once it works in staging
    #[arg(long)]
    pub production: bool,
    /// Pool of its replicas
    #[arg(long, value_name = "POOL")]
    pub pool: Option<String>,
    /// Cost tag, as team=nlp; repeatable [default: those of the run that trained it]
    #[arg(long = "tag", value_name = "KEY=VALUE", value_parser = parse::tag)]
    pub tags: Vec<(String, String)>,
    /// Leave a default, as memory=32G; repeatable
    #[arg(long = "override", value_name = "KEY=VALUE", value_parser = settings::serving_override)]
    pub overrides: Vec<settings::ServingOverride>,
    /// Why, for everybody who reads it later
    #[arg(long, value_name = "TEXT")]
    pub reason: Option<String>,
    /// It keeps something between requests, so that one replica may be right
    #[arg(long)]
    pub stateful: bool,
    /// Serve it without having tried it: a second person has to agree
    #[arg(long)]
    pub bypass_pipeline: bool,
    /// Do not wait until it is served
    #[arg(long, short)]
    pub detach: bool,
    /// Say what would be served and with what, change nothing
    #[arg(long)]
    pub dry_run: bool,
}

/// `platform deploy`.
pub async fn run(client: &Client, printer: &Printer, args: Deploy) -> Outcome {
    let mut tags = BTreeMap::new();
    let model = match args.name {
        Some(name) => name,
        None => {
            let folder = Path::new(".");
            let name = templates::project(folder)?.project_name;
            // A model that was trained on this machine has no run whose tags would do.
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

/// The clock of the stage under way moves so often.
const TICK_INTERVAL: Duration = Duration::from_millis(100);

/// Longest time to wait for the last records of an ended run. A run that was killed has none.
const FINAL_RECORDS_TIMEOUT: Duration = Duration::from_secs(3);

/// Asks for a release, and unless told otherwise stays until nothing more happens to it by itself.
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
        // The newest of those that were asked for just now.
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

/// The guardrails' warnings, which only a dry run returns. Errors are left to the real request.
async fn warnings(client: &Client, request: &DeploymentRequest) -> Option<String> {
    let request = DeploymentRequest {
        dry_run: true,
        ..request.clone()
    };
    let planned = client.post("/v1/deployments", &request);
    let planned: DeploymentView = planned.await.ok()?;
    planned.releases.into_iter().next()?.detail
}

/// What the run that tried a release found wrong, in its own words.
async fn fetch_validation_error(client: &Client, release: &ReleaseView) -> Option<String> {
    let last = release.steps.iter().rev().nth(1)?;
    let run = release
        .validation
        .as_ref()
        .filter(|_| last.state == "validating")?;
    wait_for_records(client, run).await?.error
}

/// Everything that an ended run recorded. The node sends the last of it a moment after the run's end.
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
    // Few and small: a release changes some ten times.
    let (sender, mut views) = mpsc::unbounded_channel();
    let (watcher, watch_path) = (client.clone(), format!("{}/watch", path(name)));
    let watching = async move {
        watch_until(&watcher, &watch_path, |deployment: &DeploymentView| {
            let is_last = find_release(deployment, version).is_none_or(|release| release.settled);
            // The reader ends with this one.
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

/// Without a terminal a stage that takes long is told of so often, though nothing has changed.
const STATUS_INTERVAL_US: u64 = 30_000_000;

/// What was last said of the stage under way, and when.
#[derive(Default)]
struct StatusThrottle(Option<(String, u64)>);

impl StatusThrottle {
    /// Whether this is to be said now. The clock of a stage alone is no news.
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

/// What stands on the terminal, or is written where there is none.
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

/// Says where it is served, or why it is not.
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
