//! `platform simulate --sacct`: compares a Slurm cluster's recorded waits with those under our scheduler.

use super::assumptions::with_assumptions;
use super::queue::usage_error;
use clap::Args;
use cli_output::failure::{Outcome, exit, on_path};
use cli_output::{Paint, Printer, tables};
use coordinator_simulation::sacct::{Comparison, Export, GpuCount, Options, compare};
use platform_spec::duration;
use std::path::{Path, PathBuf};

#[derive(Debug, Args)]
#[command(next_help_heading = "Slurm accounting")]
pub struct Sacct {
    /// Replay the output of `sacct --parsable2`; needs no server
    #[arg(long, value_name = "FILE", conflicts_with = "history")]
    pub sacct: Option<PathBuf>,
    /// Also replay with this many more GPUs
    #[arg(
        long,
        value_name = "[TYPE=]N",
        requires = "sacct",
        conflicts_with = "history"
    )]
    pub add_gpus: Option<GpuCount>,
    /// GPUs in the cluster; repeatable by type [default: the recorded peak]
    #[arg(
        long,
        value_name = "[TYPE=]N",
        requires = "sacct",
        conflicts_with = "history"
    )]
    pub gpus: Vec<GpuCount>,
    /// GPUs in each node [default: the most that a job used on one]
    #[arg(long, value_name = "N", requires = "sacct", conflicts_with = "history", value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub gpus_per_node: Option<u32>,
    /// Replay only the jobs of this partition; repeatable
    #[arg(
        long,
        value_name = "NAME",
        requires = "sacct",
        conflicts_with = "history",
        value_delimiter = ','
    )]
    pub partition: Vec<String>,
    /// Preempt long jobs for short ones, assuming that all resume from checkpoints
    #[arg(long, requires = "sacct", conflicts_with = "history")]
    pub time_sharing: bool,
    /// Assume that the cluster was empty before the first job, as if the export had no start time
    #[arg(long, requires = "sacct", conflicts_with = "history")]
    pub from_empty: bool,
}

pub fn run(printer: &Printer, path: &Path, args: &Sacct) -> Outcome {
    let bytes = std::fs::read(path).map_err(on_path("read", path))?;
    // Job names can be in any encoding, and the replay does not use them.
    let text = platform_portable::text::decode(&bytes)
        .unwrap_or_else(|_| String::from_utf8_lossy(&bytes).into_owned());
    let export =
        Export::read(&text, &path.display().to_string(), &args.partition).map_err(usage_error)?;
    let options = Options {
        gpus: args.gpus.clone(),
        gpus_per_node: args.gpus_per_node,
        add_gpus: args.add_gpus.clone(),
        from_empty: args.from_empty,
        time_sharing: args.time_sharing,
    };
    let bar = printer.bar(
        export.jobs.len() as u64,
        "replaying {wide_bar} {pos}/{len} jobs",
    );
    let comparison = compare(&export, &options, &mut |done, all| {
        bar.set_length(all as u64);
        bar.set_position(done as u64);
    });
    bar.finish_and_clear();
    let comparison = comparison.map_err(usage_error)?;
    printer.result(&comparison, |paint| summary(&comparison, paint))?;
    Ok(exit::DONE)
}

fn summary(comparison: &Comparison, paint: Paint) -> String {
    let accounts = comparison
        .accounts
        .iter()
        .map(|(name, account)| (name.as_str(), account));
    let added = format!("+{} GPUs", comparison.added_gpus);
    let mut rows = Vec::new();
    for (name, account) in accounts.chain([("(all)", &comparison.total)]) {
        let first_cells = [
            name.to_owned(),
            account.jobs.to_string(),
            format!("{:.1}", account.gpu_hours),
        ];
        let schedules = [
            ("recorded", &account.recorded),
            ("simulated", &account.simulated),
        ];
        for (label, figures) in schedules.into_iter().chain(
            account
                .with_added_gpus
                .iter()
                .map(|figures| (added.as_str(), figures)),
        ) {
            let mut row = first_cells.to_vec();
            row.push(label.to_owned());
            row.extend(
                [
                    figures.mean_wait_s,
                    figures.median_wait_s,
                    figures.p95_wait_s,
                ]
                .map(|seconds| duration((seconds * 1e6) as u64)),
            );
            row.push(format!("{:.1} %", figures.utilisation * 100.0));
            rows.push(row);
        }
    }
    let columns = [
        ("account", 0),
        ("jobs", 2),
        ("GPU hours", 4),
        ("schedule", 0),
        ("mean wait", 0),
        ("median", 3),
        ("p95", 1),
        ("utilisation", 0),
    ];
    let mut text = tables::ranked_table(&columns, rows, paint)
        .trim_end()
        .to_owned();
    if !comparison.left_out.is_empty() {
        let causes = Vec::from_iter(
            comparison
                .left_out
                .iter()
                .map(|(cause, rows)| format!("{cause} ({rows})")),
        );
        text += &format!("\n\nRows left out: {}.", causes.join(", "));
    }
    with_assumptions(&text, &comparison.assumptions)
}
