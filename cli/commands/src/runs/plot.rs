//! `platform runs plot`: curves of a run, or of several, in the terminal.

use clap::Args;
use cli_client::{Client, parse, with_query};
use cli_output::Printer;
use cli_output::failure::{Failure, Outcome, exit};
use cli_output::plot::{Curve, plot};
use cli_output::tables::plain;
use cli_views::is_own_metric;
use platform_proto::http::{MetricSeries, TrackedRun};
use serde::Serialize;

/// Enough for every column of a terminal.
const POINTS: &str = "1000";

/// Runs that are one argument, so that metrics can follow.
#[derive(Debug, Clone)]
struct Several(Vec<String>);

impl Several {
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
  # all metrics that it has, if they are few
  platform runs plot run-17

  platform runs plot run-17 loss val_loss

  # the same metric of two runs
  platform runs plot run-17,run-18 loss")]
pub struct Plot {
    /// Run, or several with commas between them
    #[arg(value_name = "RUN", value_parser = Several::parse)]
    runs: Several,
    /// Metrics [default: the run's own]
    #[arg(value_name = "METRIC")]
    metrics: Vec<String>,
    /// Draw by minutes since the start in place of steps
    #[arg(long)]
    time: bool,
    /// Draw the logarithm of the values
    #[arg(long)]
    log: bool,
}

/// Metrics that are drawn where none is named.
const MOST_METRICS: usize = 3;

#[derive(Serialize)]
struct Drawn {
    run: String,
    #[serde(flatten)]
    series: MetricSeries,
}

/// Draws.
pub async fn run(client: &Client, printer: &Printer, args: Plot) -> Outcome {
    let mut drawn: Vec<Drawn> = Vec::new();
    for run in &args.runs.0 {
        let metrics = match args.metrics.as_slice() {
            [] => metrics_of(client, run).await?,
            metrics => metrics.to_vec(),
        };
        for key in metrics {
            let query = [
                ("key", Some(key.clone())),
                ("max_points", Some(POINTS.to_owned())),
            ];
            let path = with_query(&format!("/v1/tracking/{run}/metrics"), &query);
            let series: Result<MetricSeries, Failure> = client.get(&path).await;
            let series = match series {
                Err(failure) if failure.exit == exit::NOT_FOUND => {
                    let known = metrics_of(client, run).await.map(|known| known.join(", "));
                    return Err(failure.allowed(known.unwrap_or_default()));
                }
                series => series?,
            };
            drawn.push(Drawn {
                run: run.clone(),
                series,
            });
        }
    }
    printer.finish(&drawn, |paint| {
        let is_one = args.runs.0.len() == 1;
        let start_us = |run: &str| {
            let of_run = drawn.iter().filter(|one| one.run == run);
            let points = of_run.flat_map(|one| &one.series.points);
            points.map(|point| point.time_us).min().unwrap_or_default()
        };
        let curves = drawn.iter().map(|one| {
            let start_us = start_us(&one.run);
            let points = one.series.points.iter().map(|point| {
                let across = match args.time {
                    true => point.time_us.saturating_sub(start_us) as f64 / 60e6,
                    false => point.step as f64,
                };
                let value = if args.log {
                    point.value.log10()
                } else {
                    point.value
                };
                (across, value)
            });
            let name = plain(&one.series.key);
            Curve {
                name: if is_one {
                    name
                } else {
                    format!("{} {name}", one.run)
                },
                points: points.collect(),
            }
        });
        let across = match (args.time, args.log) {
            (true, false) => "minutes",
            (true, true) => "minutes; values are powers of 10",
            (false, false) => "step",
            (false, true) => "step; values are powers of 10",
        };
        plot(&curves.collect::<Vec<_>>(), across, paint)
    })
}

async fn metrics_of(client: &Client, run: &str) -> Result<Vec<String>, Failure> {
    let tracked: TrackedRun = client.get(&format!("/v1/tracking/{run}")).await?;
    let own = tracked.metrics.into_keys().filter(|key| is_own_metric(key));
    let own: Vec<String> = own.take(MOST_METRICS).collect();
    if own.is_empty() {
        return Err(Failure::not_found(format!("{run} has logged no metrics"))
            .hint("log them in the script: run.log_metrics({\"loss\": loss})"));
    }
    Ok(own)
}
