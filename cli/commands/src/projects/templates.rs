//! `platform templates`: which templates there are, and whether a folder of them is in order.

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

/// Tag of the runs of a project that a template began.
pub const TEMPLATE_TAG: &str = "template";
/// A platform that has not answered by then is left out: projects begin without one, too.
const ASK_FOR: Duration = Duration::from_secs(2);
/// What runs took here is told once there are so many.
const ENOUGH_RUNS: usize = 10;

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
        /// Folder with a folder for each template: NAME/template.toml and NAME/project/
        #[arg(value_name = "FOLDER")]
        folder: PathBuf,
    },
}

/// `platform templates`.
pub async fn run(global: &Global, printer: &Printer, verb: Templates) -> Outcome {
    match verb {
        Templates::List => list(global, printer).await,
        Templates::Check { folder } => check(printer, &folder),
    }
}

/// The platform's templates and the company's, which take the place of those with the same name.
pub async fn all(global: &Global, printer: &Printer) -> Result<Vec<Template>, Failure> {
    let mut all = templates::built_in()?;
    let Some(place) = companys_place(global).await else {
        return Ok(all);
    };
    let cache = config::home()?.join("templates");
    match company::read(&place, &cache) {
        Ok(own) => {
            all.retain(|one| own.iter().all(|other| other.name != one.name));
            all.extend(own);
        }
        Err(failure) => printer.note(&format!(
            "your company's templates are left out: {}",
            failure.body.message
        )),
    }
    Ok(all)
}

async fn companys_place(global: &Global) -> Option<String> {
    let policy: PolicyView = answer(global, "/v1/policy").await?;
    policy.runs?.templates
}

/// What the platform answers, where there is one that does so at once.
pub async fn answer<T: DeserializeOwned>(global: &Global, path: &str) -> Option<T> {
    let client = global.client().ok()?;
    let answer = tokio::time::timeout(ASK_FOR, client.get(path));
    answer.await.ok()?.ok()
}

/// `platform templates list`, and `platform new` alone.
pub async fn list(global: &Global, printer: &Printer) -> Outcome {
    let all = all(global, printer).await?;
    let taken = join_all(all.iter().map(|template| taken(global, &template.name))).await;
    let mut views = Vec::new();
    let mut rows = Vec::new();
    for (Template { name, about, .. }, taken) in all.iter().zip(taken) {
        let row = [name, &about.description, &about.cost, &about.time];
        let mut row = row.map(String::clone).to_vec();
        row.push(taken.as_ref().map(Taken::words).unwrap_or_default());
        rows.push(row);
        views.push(json!({
            "name": name,
            "description": about.description,
            "cost": about.cost,
            "time": about.time,
            "taken_here": taken.map(|taken| json!({
                "runs": taken.runs, "median_ms": taken.median_ms, "median_cost_micro": taken.median_cost_micro,
            })),
        }));
    }
    printer.result(&json!({ "templates": views }), |paint| {
        let heads = ["template", "description", "cost", "time", "measured here"];
        table(&heads, rows, paint)
    })?;
    printer.note("start one with: platform new --template NAME FOLDER");
    Ok(exit::DONE)
}

/// What the newest runs of a template really took.
struct Taken {
    runs: usize,
    median_ms: u64,
    median_cost_micro: u64,
    currency: String,
}

impl Taken {
    fn of(runs: &[RunView]) -> Option<Self> {
        let median = |mut values: Vec<u64>| {
            values.sort_unstable();
            values.get(values.len() / 2).copied()
        };
        let took = |run: &RunView| Some((run.ended_us?.saturating_sub(run.started_us?)) / 1000);
        let is_enough = runs.len() >= ENOUGH_RUNS;
        Some(Self {
            runs: runs.len(),
            median_ms: median(runs.iter().filter_map(took).collect()).filter(|_| is_enough)?,
            median_cost_micro: median(runs.iter().map(|run| run.cost_micro).collect())?,
            currency: runs.first()?.currency.clone(),
        })
    }

    fn words(&self) -> String {
        format!(
            "{}, {} (median of {})",
            duration_ms(self.median_ms),
            amounts::money(self.median_cost_micro, &self.currency),
            self.runs
        )
    }
}

async fn taken(global: &Global, template: &str) -> Option<Taken> {
    let tag = escape(&format!("{TEMPLATE_TAG}={template}"));
    let path = format!("/v1/runs?state=succeeded&limit=100&tag={tag}");
    let list: RunList = answer(global, &path).await?;
    Taken::of(&list.runs)
}

fn check(printer: &Printer, folder: &Path) -> Outcome {
    let found = templates::of_files(company::of_folder(folder)?);
    if found.is_empty() {
        return Err(
            Failure::usage(format!("there is no template in {}", folder.display()))
                .allowed("a folder for each template, with template.toml and project/"),
        );
    }
    let mut faults = Vec::new();
    let mut names = Vec::new();
    for template in found {
        let made = template.and_then(|template| {
            let values = template.values(&[])?;
            template.render("my-project", &values)?;
            Ok(template.name)
        });
        match made {
            Ok(name) => names.push(name),
            Err(failure) => faults.push(failure.body.message),
        }
    }
    printer.result(&json!({"templates": names, "faults": faults}), |_| {
        let good = names.iter().map(|name| format!("ok     {name}\n"));
        let bad = faults.iter().map(|fault| format!("fault  {fault}\n"));
        good.chain(bad).collect()
    })?;
    Ok(if faults.is_empty() {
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
    fn what_runs_took_is_told_once_there_are_enough() {
        let run = |took_us: u64| RunView {
            started_us: Some(1_000_000),
            ended_us: Some(1_000_000 + took_us),
            cost_micro: took_us,
            ..fixtures::run()
        };
        let runs: Vec<RunView> = (1..=11).map(|minute| run(minute * 60_000_000)).collect();
        assert!(Taken::of(&runs[..9]).is_none());
        let taken = Taken::of(&runs).unwrap();
        assert_eq!(
            (taken.runs, taken.median_ms, taken.median_cost_micro),
            (11, 360_000, 360_000_000)
        );
    }
}
