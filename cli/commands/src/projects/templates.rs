//! `platform templates`: lists and validates project templates.

use clap::Subcommand;
use cli_client::{Global, config, escape};
use cli_output::failure::{Failure, Outcome, exit};
use cli_output::tables::table;
use cli_output::{Printer, amounts};
use cli_project::templates::{self, Template, company};
use futures::future::join_all;
use platform_proto::http::{PolicyView, RunList, RunView};
use platform_spec::duration_ms;
use serde::de::DeserializeOwned;
use serde_json::json;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Run tag that records which template the project was created from.
pub const TEMPLATE_TAG: &str = "template";
/// Timeout for [`try_get`]. Short, because projects can be created even if the server is unreachable.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const MIN_RUNS_FOR_STATS: usize = 10;

/// `platform templates`.
#[derive(Debug, Subcommand)]
pub enum Templates {
    /// List built-in and company templates with their cost and duration
    List,
    /// Validate a folder of templates before adding it to the policy
    #[command(after_help = "\
Examples:
  platform templates check ./templates
  platform policy set --templates /srv/templates")]
    Check {
        /// Folder with one subfolder per template: NAME/template.toml and NAME/project/
        #[arg(value_name = "FOLDER")]
        folder: PathBuf,
    },
}

/// Runs a `platform templates` subcommand.
pub async fn run(global: &Global, printer: &Printer, command: Templates) -> Outcome {
    match command {
        Templates::List => list(global, printer).await,
        Templates::Check { folder } => check(printer, &folder),
    }
}

/// Loads the built-in and company templates. A company template overrides a built-in one with the same name.
pub async fn all(global: &Global, printer: &Printer) -> Result<Vec<Template>, Failure> {
    let mut all = templates::built_in()?;
    let Some(location) = company_location(global).await else {
        return Ok(all);
    };
    let cache = config::home()?.join("templates");
    match company::read(&location, &cache) {
        Ok(custom) => {
            all.retain(|one| custom.iter().all(|other| other.name != one.name));
            all.extend(custom);
        }
        Err(failure) => printer.note(&format!(
            "skipping your company's templates: {}",
            failure.body.message
        )),
    }
    Ok(all)
}

async fn company_location(global: &Global) -> Option<String> {
    let policy: PolicyView = try_get(global, "/v1/policy").await?;
    policy.runs?.templates
}

/// Sends a best-effort GET request. Returns `None` on any error or after a short timeout.
pub async fn try_get<T: DeserializeOwned>(global: &Global, path: &str) -> Option<T> {
    let client = global.client().ok()?;
    let response = tokio::time::timeout(REQUEST_TIMEOUT, client.get(path));
    response.await.ok()?.ok()
}

/// Lists the templates, for `platform templates list` and for `platform new` without arguments.
pub async fn list(global: &Global, printer: &Printer) -> Outcome {
    let all = all(global, printer).await?;
    let stats = join_all(
        all.iter()
            .map(|template| fetch_stats(global, &template.name)),
    )
    .await;
    let mut views = Vec::new();
    let mut rows = Vec::new();
    for (
        Template {
            name,
            manifest: about,
            ..
        },
        stats,
    ) in all.iter().zip(stats)
    {
        let row = [name, &about.description, &about.cost, &about.time];
        let mut row = row.map(String::clone).to_vec();
        row.push(
            stats
                .as_ref()
                .map(TemplateStats::summary)
                .unwrap_or_default(),
        );
        rows.push(row);
        views.push(json!({
            "name": name,
            "description": about.description,
            "cost": about.cost,
            "time": about.time,
            "taken_here": stats.map(|stats| json!({
                "runs": stats.runs, "median_ms": stats.median_ms, "median_cost_micro": stats.median_cost_micro,
            })),
        }));
    }
    printer.result(&json!({ "templates": views }), |paint| {
        let headings = ["template", "description", "cost", "time", "measured here"];
        table(&headings, rows, paint)
    })?;
    printer.note("create a project with: platform new --template NAME FOLDER");
    Ok(exit::DONE)
}

/// Measured duration and cost of a template's recent runs.
struct TemplateStats {
    runs: usize,
    median_ms: u64,
    median_cost_micro: u64,
    currency: String,
}

impl TemplateStats {
    fn from_runs(runs: &[RunView]) -> Option<Self> {
        let median = |mut values: Vec<u64>| {
            values.sort_unstable();
            values.get(values.len() / 2).copied()
        };
        let elapsed = |run: &RunView| Some((run.ended_us?.saturating_sub(run.started_us?)) / 1000);
        let is_enough = runs.len() >= MIN_RUNS_FOR_STATS;
        Some(Self {
            runs: runs.len(),
            median_ms: median(runs.iter().filter_map(elapsed).collect()).filter(|_| is_enough)?,
            median_cost_micro: median(runs.iter().map(|run| run.cost_micro).collect())?,
            currency: runs.first()?.currency.clone(),
        })
    }

    fn summary(&self) -> String {
        format!(
            "{}, {} (median of {})",
            duration_ms(self.median_ms),
            amounts::money(self.median_cost_micro, &self.currency),
            self.runs
        )
    }
}

async fn fetch_stats(global: &Global, template: &str) -> Option<TemplateStats> {
    let tag = escape(&format!("{TEMPLATE_TAG}={template}"));
    let path = format!("/v1/runs?state=succeeded&limit=100&tag={tag}");
    let list: RunList = try_get(global, &path).await?;
    TemplateStats::from_runs(&list.runs)
}

fn check(printer: &Printer, folder: &Path) -> Outcome {
    let found = templates::from_files(company::read_folder(folder)?);
    if found.is_empty() {
        return Err(
            Failure::usage(format!("no templates found in {}", folder.display()))
                .allowed("a folder for each template, with template.toml and project/"),
        );
    }
    let mut errors = Vec::new();
    let mut names = Vec::new();
    for template in found {
        let rendered = template.and_then(|template| {
            let values = template.values(&[])?;
            template.render("my-project", &values)?;
            Ok(template.name)
        });
        match rendered {
            Ok(name) => names.push(name),
            Err(failure) => errors.push(failure.body.message),
        }
    }
    printer.result(&json!({"templates": names, "faults": errors}), |_| {
        let good = names.iter().map(|name| format!("ok     {name}\n"));
        let bad = errors.iter().map(|fault| format!("fault  {fault}\n"));
        good.chain(bad).collect()
    })?;
    Ok(if errors.is_empty() {
        exit::DONE
    } else {
        exit::ERROR
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures;

    #[test]
    fn template_duration_and_cost_are_shown_only_after_enough_runs() {
        let run = |took_us: u64| RunView {
            started_us: Some(1_000_000),
            ended_us: Some(1_000_000 + took_us),
            cost_micro: took_us,
            ..fixtures::run()
        };
        let runs: Vec<RunView> = (1..=11).map(|minute| run(minute * 60_000_000)).collect();
        assert!(TemplateStats::from_runs(&runs[..9]).is_none());
        let stats = TemplateStats::from_runs(&runs).unwrap();
        assert_eq!(
            (stats.runs, stats.median_ms, stats.median_cost_micro),
            (11, 360_000, 360_000_000)
        );
    }
}
