//! `platform runs plot`: plots the metrics of one or more runs in the terminal.

use clap::Args;
use cli_client::{Client, parse, with_query};
use cli_output::Printer;
use cli_output::failure::{Failure, Outcome, exit};
use cli_output::plot::{Curve, plot};
use cli_output::tables::plain;
use cli_views::is_user_metric;
use platform_proto::http::{MetricSeries, TrackedRun};
use serde::Serialize;

/// Points per series, enough to fill the width of any terminal.
const MAX_POINTS: &str = "1000";

/// Comma-separated run ids. They are a single argument, so that all later arguments can be metric names.
#[derive(Debug, Clone)]
struct RunIds(Vec<String>);

impl RunIds {
    fn parse(text: &str) -> Result<Self, Failure> {
        text.split(',')
            .map(parse::run_id)
            .collect::<Result<_, _>>()
            .map(Self)
    }
}

/// `platform runs plot`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  # up to three of the run's metrics
  platform runs plot run-17

  platform runs plot run-17 loss val_loss

  # the same metric of two runs
  platform runs plot run-17,run-18 loss")]
pub struct Plot {
    /// Run, or a comma-separated list of runs
    #[arg(value_name = "RUN", value_parser = RunIds::parse)]
    runs: RunIds,
    /// Metrics to plot [default: the run's first three metrics in alphabetical order]
    #[arg(value_name = "METRIC")]
    metrics: Vec<String>,
    /// Use minutes since the start as the x-axis instead of steps
    #[arg(long)]
    time: bool,
    /// Plot the base-10 logarithm of the values
    #[arg(long)]
    log: bool,
}

const MAX_DEFAULT_METRICS: usize = 3;

#[derive(Serialize)]
struct RunSeries {
    run: String,
    #[serde(flatten)]
    series: MetricSeries,
}

pub async fn run(client: &Client, printer: &Printer, args: Plot) -> Outcome {
    let mut plotted: Vec<RunSeries> = Vec::new();
    for run in &args.runs.0 {
        let metrics = match args.metrics.as_slice() {
            [] => {
                let mut metrics = user_metrics(client, run).await?;
                metrics.truncate(MAX_DEFAULT_METRICS);
                metrics
            }
            metrics => metrics.to_vec(),
        };
        for key in metrics {
            let query = [
                ("key", Some(key.clone())),
                ("max_points", Some(MAX_POINTS.to_owned())),
            ];
            let path = with_query(&format!("/v1/tracking/{run}/metrics"), &query);
            let series: Result<MetricSeries, Failure> = client.get(&path).await;
            let series = match series {
                Err(failure) if failure.exit == exit::NOT_FOUND => {
                    let known = user_metrics(client, run)
                        .await
                        .map(|known| known.join(", "));
                    return Err(failure.allowed(known.unwrap_or_default()));
                }
                series => series?,
            };
            plotted.push(RunSeries {
                run: run.clone(),
                series,
            });
        }
    }
    printer.finish(&plotted, |paint| {
        let is_single_run = args.runs.0.len() == 1;
        let start_us = |run: &str| {
            let of_run = plotted.iter().filter(|entry| entry.run == run);
            let points = of_run.flat_map(|entry| &entry.series.points);
            points.map(|point| point.time_us).min().unwrap_or_default()
        };
        let curves = plotted.iter().map(|entry| {
            let start_us = start_us(&entry.run);
            let points = entry.series.points.iter().map(|point| {
                let x_label = match args.time {
                    true => point.time_us.saturating_sub(start_us) as f64 / 60e6,
                    false => point.step as f64,
                };
                let value = if args.log {
                    point.value.log10()
                } else {
                    point.value
                };
                (x_label, value)
            });
            let name = plain(&entry.series.key);
            Curve {
                name: if is_single_run {
                    name
                } else {
                    format!("{} {name}", entry.run)
                },
                points: points.collect(),
            }
        });
        let x_label = match (args.time, args.log) {
            (true, false) => "minutes",
            (true, true) => "minutes; y-axis shows log10 of the values",
            (false, false) => "step",
            (false, true) => "step; y-axis shows log10 of the values",
        };
        plot(&curves.collect::<Vec<_>>(), x_label, paint)
    })
}

async fn user_metrics(client: &Client, run: &str) -> Result<Vec<String>, Failure> {
    let tracked: TrackedRun = client.get(&format!("/v1/tracking/{run}")).await?;
    let keys = tracked
        .metrics
        .into_keys()
        .filter(|key| is_user_metric(key));
    let keys: Vec<String> = keys.collect();
    if keys.is_empty() {
        return Err(Failure::not_found(format!("{run} has logged no metrics"))
            .hint("log them in the script: run.log_metrics({\"loss\": loss})"));
    }
    Ok(keys)
}
