//! `platform deployments`: inspects and manages deployed models.

use super::release::{path, select_release};
use super::{drift, open, restart, rollout, settings, token_usage};
use crate::runs::logs::{self, Logs};
use clap::{Args, Subcommand};
use cli_client::{Client, time_zone};
use cli_output::failure::{Failure, Outcome, exit};
use cli_output::tables::plain;
use cli_output::{Printer, amounts};
use platform_proto::http::{
    DeploymentChange, DeploymentList, DeploymentRequest, DeploymentView, ReportWithGaps,
    TrafficHistory,
};
use platform_spec::DeploymentAccess;
use std::path::PathBuf;

/// `platform deployments`.
#[derive(Debug, Subcommand)]
pub enum Deployments {
    /// List deployed models and their URLs
    List,
    /// Show a model's releases, replicas and settings
    Show {
        /// Model
        #[arg(value_name = "NAME")]
        name: String,
    },
    /// Open a service in the browser
    Open(open::OpenService),
    /// Print the logs of a model's replicas
    Logs {
        /// Model
        #[arg(value_name = "NAME")]
        name: String,
        /// Model version [default: the one in production, else the newest]
        #[arg(long, value_name = "N")]
        version: Option<u64>,
    },
    /// Show the release history of a model
    History {
        /// Model
        #[arg(value_name = "NAME")]
        name: String,
    },
    /// Show requests, errors and latency by minute and version
    #[command(after_help = "\
Examples:
  platform deployments traffic churn --since 1d

  # traffic at one point in time
  platform deployments traffic churn --at 2026-11-01T08:30:00Z")]
    Traffic {
        /// Model
        #[arg(value_name = "NAME")]
        name: String,
        /// Start time: 1h, 2026-11-01, 2026-11-01T08:30 (the platform's time zone)
        #[arg(long, value_name = "WHEN", default_value = "1h")]
        since: String,
        /// Show a single point in time
        #[arg(long, value_name = "WHEN", conflicts_with = "since")]
        at: Option<String>,
    },
    /// Show a language model's tokens by caller, and its limits
    Tokens(token_usage::Tokens),
    /// Limit the tokens per minute of a language model's callers
    Limit(token_usage::Limit),
    /// Show which input columns have drifted from the training data
    #[command(
        after_help = "The model must be registered with reference=, its training inputs. PSI is the population stability \
     index: steady below 0.1, moved at 0.25 or above. Drift does not affect the exit code."
    )]
    Drift {
        /// Model
        #[arg(value_name = "NAME")]
        name: String,
        /// Model version [default: the one in production, else the newest]
        #[arg(long, value_name = "N")]
        version: Option<u64>,
        /// Also write the report as a standalone HTML page
        #[arg(long, value_name = "FILE")]
        html: Option<PathBuf>,
    },
    /// Change the number of replicas of a release
    Scale {
        /// Target release and reason.
        #[command(flatten)]
        change: ReleaseChangeArgs,
        /// Number of replicas
        #[arg(long, value_name = "N")]
        replicas: u32,
    },
    /// Mirror production requests to a staged version
    ///
    /// The responses of the staged version are discarded.
    #[command(after_help = "\
Examples:
  platform deployments shadow churn --version 4

  # both versions side by side
  platform deployments traffic churn

  platform deployments shadow churn --version 4 --percent 0")]
    Shadow {
        /// Model
        #[arg(value_name = "NAME")]
        name: String,
        /// Staged version to mirror requests to
        #[arg(long, value_name = "N")]
        version: u64,
        /// Percentage of requests to mirror; 0 stops mirroring
        #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(0..=100))]
        percent: u32,
    },
    /// Promote the staged version to production
    Promote {
        /// Model
        #[arg(value_name = "NAME")]
        name: String,
        /// Model version [default: the newest staged version]
        #[arg(long, value_name = "N")]
        version: Option<u64>,
    },
    /// Restore the previous production version, or abort a canary
    Rollback {
        /// Target release and reason.
        #[command(flatten)]
        change: ReleaseChangeArgs,
    },
    /// Replace the replicas of a release
    ///
    /// Each replica serves until its replacement is ready, or makes room for it if there is no other.
    Restart(restart::Restart),
    /// Change who may call a deployment
    Access {
        /// Model
        #[arg(value_name = "NAME")]
        name: String,
        /// Who may call: tenant, all, or TENANT,... besides the deployment's own
        #[arg(value_name = "WHO", value_parser = settings::access)]
        access: DeploymentAccess,
        /// Reason to record in the audit log
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
        /// Check the request without changing anything
        #[arg(long)]
        dry_run: bool,
    },
    /// Pause a rollout
    Pause {
        /// Target release and reason.
        #[command(flatten)]
        change: ReleaseChangeArgs,
    },
    /// Resume a paused rollout
    Resume {
        /// Target release and reason.
        #[command(flatten)]
        change: ReleaseChangeArgs,
    },
    /// Stop serving a model or one of its versions
    Stop {
        /// Target release and reason.
        #[command(flatten)]
        change: ReleaseChangeArgs,
        /// Skip the confirmation prompt
        #[arg(long, short)]
        yes: bool,
    },
}

/// Arguments shared by the subcommands that change a release.
#[derive(Debug, Args)]
pub struct ReleaseChangeArgs {
    /// Model
    #[arg(value_name = "NAME")]
    pub name: String,
    /// Model version [default: inferred from the command]
    #[arg(long, value_name = "N")]
    pub version: Option<u64>,
    /// Reason to record in the audit log
    #[arg(long, value_name = "TEXT")]
    pub reason: Option<String>,
    /// Show the affected release without changing it
    #[arg(long)]
    pub dry_run: bool,
}

impl ReleaseChangeArgs {
    fn request(self) -> (String, DeploymentChange) {
        let request = DeploymentChange {
            version: self.version,
            reason: self.reason,
            dry_run: self.dry_run,
            ..DeploymentChange::default()
        };
        (self.name, request)
    }
}

/// Runs a `platform deployments` subcommand.
pub async fn run(client: &Client, printer: &Printer, action: Deployments) -> Outcome {
    let (action, (name, request)) = match action {
        Deployments::List => return list(client, printer).await,
        Deployments::Show { name } => return show(client, printer, &name).await,
        Deployments::Logs { name, version } => {
            return show_logs(client, printer, &name, version).await;
        }
        Deployments::Open(args) => return open::run(client, printer, args).await,
        Deployments::History { name } => return history(client, printer, &name).await,
        Deployments::Traffic { name, since, at } => {
            return traffic(client, printer, &name, &since, at.as_deref()).await;
        }
        Deployments::Tokens(args) => return token_usage::show(client, printer, args).await,
        Deployments::Limit(args) => return token_usage::limit(client, printer, args).await,
        Deployments::Drift {
            name,
            version,
            html,
        } => return drift::show(client, printer, &name, version, html.as_deref()).await,
        Deployments::Promote { name, version } => {
            return promote(client, printer, &name, version).await;
        }
        Deployments::Stop { change, yes } => return stop(client, printer, change, yes).await,
        Deployments::Shadow {
            name,
            version,
            percent,
        } => {
            let request = DeploymentChange {
                version: Some(version),
                percent: Some(percent),
                ..DeploymentChange::default()
            };
            ("shadow", (name, request))
        }
        Deployments::Scale { change, replicas } => {
            let (name, request) = change.request();
            let replicas = Some(replicas);
            (
                "scale",
                (
                    name,
                    DeploymentChange {
                        replicas,
                        ..request
                    },
                ),
            )
        }
        Deployments::Restart(args) => return restart::run(client, printer, args).await,
        Deployments::Access {
            name,
            access,
            reason,
            dry_run,
        } => {
            let request = DeploymentChange {
                access: Some(access),
                reason,
                dry_run,
                ..DeploymentChange::default()
            };
            ("access", (name, request))
        }
        Deployments::Rollback { change } => ("rollback", change.request()),
        Deployments::Pause { change } => ("pause", change.request()),
        Deployments::Resume { change } => ("resume", change.request()),
    };
    change(client, printer, &name, action, request).await
}

async fn list(client: &Client, printer: &Printer) -> Outcome {
    let list: DeploymentList = client.get("/v1/deployments").await?;
    printer.finish(&list, |paint| cli_views::deployments(&list, paint))
}

async fn show(client: &Client, printer: &Printer, name: &str) -> Outcome {
    let deployment: DeploymentView = client.get(&path(name)).await?;
    printer.finish(&deployment, |paint| {
        cli_views::deployment(&deployment, amounts::now_us(), paint)
    })
}

async fn history(client: &Client, printer: &Printer, name: &str) -> Outcome {
    let deployment: DeploymentView = client.get(&path(name)).await?;
    printer.finish(&deployment, |paint| {
        cli_views::release_history(&deployment, paint)
    })
}

async fn traffic(
    client: &Client,
    printer: &Printer,
    name: &str,
    since: &str,
    at: Option<&str>,
) -> Outcome {
    let now_us = amounts::now_us();
    let since_us = time_zone::timestamp_us(client, at.unwrap_or(since), now_us).await?;
    let until_us = if at.is_some() { since_us } else { now_us };
    let route = format!(
        "{}/traffic?since_us={since_us}&until_us={until_us}",
        path(name)
    );
    let history: ReportWithGaps<TrafficHistory> = client.get(&route).await?;
    printer.report(&history, |paint| cli_views::traffic(&history.report, paint))?;
    Ok(exit::DONE)
}

/// Prints the log of each replica. Without replicas, prints that of the validation run or of a service's last replica.
async fn show_logs(
    client: &Client,
    printer: &Printer,
    name: &str,
    version: Option<u64>,
) -> Outcome {
    let deployment: DeploymentView = client.get(&path(name)).await?;
    let release = select_release(&deployment, version)?;
    let runs = if release.runs.is_empty() {
        release
            .validation
            .iter()
            .chain(&release.last_run)
            .cloned()
            .collect()
    } else {
        release.runs.clone()
    };
    if runs.is_empty() {
        return Err(Failure::not_found(format!(
            "{name} v{} has no replicas to read logs from (release state: {})",
            release.version, release.state
        )));
    }
    for run in runs {
        printer.note(&run);
        let log_args = Logs {
            run,
            ..Logs::default()
        };
        logs::print(client, printer, &log_args).await?;
    }
    Ok(exit::DONE)
}

async fn change(
    client: &Client,
    printer: &Printer,
    name: &str,
    action: &str,
    change: DeploymentChange,
) -> Outcome {
    let dry_run = change.dry_run;
    let route = format!("{}/{action}", path(name));
    let deployment: DeploymentView = client.post(&route, &change).await?;
    printer.result(&deployment, |paint| {
        cli_views::deployment(&deployment, amounts::now_us(), paint)
    })?;
    for release in &deployment.releases {
        let is_scaled = change.replicas == Some(release.replicas)
            && change
                .version
                .or(deployment.production)
                .is_none_or(|version| version == release.version);
        let is_live = !matches!(
            release.state.as_str(),
            "awaiting-approval" | "validating" | "retiring" | "retired" | "failed"
        );
        if is_scaled
            && is_live
            && !dry_run
            && release.runs.len() < release.replicas as usize
            && let Some(detail) = &release.detail
        {
            printer.note(&format!(
                "warning: only {} of {} replicas can start for now; {}",
                release.runs.len(),
                release.replicas,
                plain(detail)
            ));
        }
    }
    if action == "rollback" && may_interrupt(&deployment, dry_run) {
        printer.note(&format!("warning: {name} has one replica, and is down during the rollback if there is no room for a second"));
    }
    if dry_run {
        printer.note("nothing was changed");
    }
    Ok(exit::DONE)
}

/// Whether a rollback replaces production's only replica. Takes the response to the rollback.
fn may_interrupt(deployment: &DeploymentView, is_dry_run: bool) -> bool {
    // Once the previous version is starting, a further rollback would abort it and leave production as it is.
    let replaces_production = deployment.rollback.is_some_and(|next| {
        let version = if is_dry_run { next.from } else { next.to };
        version == deployment.production
    });
    replaces_production
        && deployment
            .releases
            .iter()
            .any(|release| Some(release.version) == deployment.production && release.replicas == 1)
}

/// Stops serving a model or one of its versions. Asks for confirmation first, because the model may be in use.
async fn stop(client: &Client, printer: &Printer, args: ReleaseChangeArgs, yes: bool) -> Outcome {
    let (name, request) = args.request();
    if !request.dry_run && !yes {
        let deployment: DeploymentView = client.get(&path(&name)).await?;
        let target = match (request.version, deployment.production) {
            (Some(version), _) => format!("{name} v{version}"),
            (None, Some(production)) => format!("{name}, with v{production} in production"),
            (None, None) => name.clone(),
        };
        printer.confirm(&format!("stop serving {target}?"))?;
    }
    change(client, printer, &name, "stop", request).await
}

async fn promote(client: &Client, printer: &Printer, name: &str, version: Option<u64>) -> Outcome {
    let deployment: DeploymentView = client.get(&path(name)).await?;
    let staged = deployment.releases.iter().find(|release| {
        release.state == "staged" && version.is_none_or(|requested| requested == release.version)
    });
    let Some(staged) = staged else {
        let version_suffix = version
            .map(|version| format!(" v{version}"))
            .unwrap_or_default();
        return Err(Failure::not_found(format!(
            "no staged release found for {name}{version_suffix}"
        ))
        .hint(format!(
            "deploy it with: platform deploy {name} --production"
        )));
    };
    let request = DeploymentRequest {
        model: name.to_owned(),
        version: Some(staged.version),
        production: true,
        tags: staged.tags.clone(),
        ..DeploymentRequest::default()
    };
    rollout::deploy(client, printer, request, false).await
}
