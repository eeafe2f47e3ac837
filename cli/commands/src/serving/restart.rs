//! `platform deployments restart`: replaces a release's replicas, and reports progress until they are exchanged.

use super::release::{path, select_release};
use super::rollout;
use crate::runs::attach::watch_until;
use clap::Args;
use cli_client::Client;
use cli_output::Printer;
use cli_output::failure::{Failure, Outcome, exit};
use cli_output::tables::plain;
use platform_proto::http::{DeploymentChange, DeploymentView, ReleaseView};
use std::collections::BTreeSet;

/// The command stops waiting after this many new replicas have ended. The platform keeps trying.
const MAX_FAILED_REPLICAS: usize = 3;

/// `platform deployments restart`.
#[derive(Debug, Args)]
pub struct Restart {
    /// Model
    #[arg(value_name = "NAME")]
    name: String,
    /// Model version [default: the one in production, else the newest]
    #[arg(long, value_name = "N")]
    version: Option<u64>,
    /// Reason to record in the audit log
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// Return without waiting for the new replicas
    #[arg(long, short)]
    detach: bool,
    /// Show the affected release without changing it
    #[arg(long)]
    dry_run: bool,
    /// Skip the confirmation prompt for a single replica
    #[arg(long, short)]
    yes: bool,
}

pub async fn run(client: &Client, printer: &Printer, args: Restart) -> Outcome {
    let name = &args.name;
    let before: DeploymentView = client.get(&path(name)).await?;
    let newest = before
        .releases
        .iter()
        .find(|release| is_served(release))
        .map(|release| release.version);
    let release = served_release(&before, args.version.or(before.production).or(newest))?;
    let version = release.version;
    if release.replicas == 1 && release.ready > 0 && !args.yes && !args.dry_run {
        printer.confirm(&format!(
            "{name} v{version} has one replica, and is down meanwhile if there is no room for a second; restart it?"
        ))?;
    }

    let request = DeploymentChange {
        version: Some(version),
        reason: args.reason,
        dry_run: args.dry_run,
        ..DeploymentChange::default()
    };
    let started: DeploymentView = client
        .post(&format!("{}/restart", path(name)), &request)
        .await?;
    if args.dry_run || args.detach {
        rollout::print(printer, &started, false)?;
        if args.dry_run {
            printer.note("nothing was changed");
        }
        return Ok(exit::DONE);
    }

    let after = follow(client, printer, name, release).await?;
    let release = served_release(&after, Some(version))?;
    if !is_exchanged(release) {
        return Err(Failure::error(format!("the new replicas of {name} v{version} keep failing: {}", status(release)))
            .hint(format!("the platform keeps trying; view the logs: platform deployments logs {name} --version {version}")));
    }
    printer.finish(&after, |paint| {
        format!(
            "{} {name} v{version}, {}\n",
            paint.bold("✓ Restarted"),
            status(release)
        )
    })
}

/// Watches until the replicas of `before` are exchanged, their replacements keep failing, or the release ends.
async fn follow(
    client: &Client,
    printer: &Printer,
    name: &str,
    before: &ReleaseView,
) -> Result<DeploymentView, Failure> {
    let mut replacements = BTreeSet::new();
    let mut last_status = String::new();
    let is_last = |deployment: &DeploymentView| {
        let Ok(release) = served_release(deployment, Some(before.version)) else {
            return true;
        };
        if is_exchanged(release) {
            return true;
        }

        let status = status(release);
        if status != last_status {
            printer.note(&status);
            last_status = status;
        }

        replacements.extend(
            release
                .runs
                .iter()
                .filter(|run| !before.runs.contains(run))
                .cloned(),
        );
        let ended = replacements
            .iter()
            .filter(|run| !release.runs.contains(run));
        ended.count() >= MAX_FAILED_REPLICAS
    };
    watch_until(client, &format!("{}/watch", path(name)), is_last).await
}

fn is_served(release: &ReleaseView) -> bool {
    matches!(
        release.state.as_str(),
        "starting" | "staged" | "promoting" | "serving"
    )
}

fn served_release(
    deployment: &DeploymentView,
    version: Option<u64>,
) -> Result<&ReleaseView, Failure> {
    let release = select_release(deployment, version)?;
    if is_served(release) {
        return Ok(release);
    }

    let name = &deployment.model;
    Err(Failure::error(format!(
        "{name} v{} is not served: it is {}",
        release.version, release.state
    ))
    .hint(format!(
        "view the history: platform deployments history {name}"
    )))
}

/// Does not wait for replicas that autoscaling has requested, because they may never find room.
fn is_exchanged(release: &ReleaseView) -> bool {
    let needed = release
        .replicas
        .min(release.min_replicas.unwrap_or(u32::MAX));
    release.restarting.is_none() && release.ready >= needed
}

fn status(release: &ReleaseView) -> String {
    let ready = format!("{} of {} replicas ready", release.ready, release.replicas);
    match &release.detail {
        Some(detail) => format!("{ready} · {}", plain(detail)),
        None => ready,
    }
}
