//! `platform simulate queue`: replays a job trace through the scheduler.

use super::assumptions::with_assumptions;
use clap::{Args, ValueEnum};
use cli_client::parse;
use cli_output::failure::{Failure, Outcome, exit, on_path};
use cli_output::{Paint, Printer, tables};
use coordinator_admission::Rejection;
use coordinator_simulation::queue::{
    Cluster, PoolSettings, Progress, Report, Trace, assumptions, simulate, write_schedule,
};
use platform_spec::{PoolOrder, duration};
use serde::Serialize;
use std::fs::File;
use std::io::{BufReader, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::time::Instant;

const SECOND_US: f64 = 1e6;
/// Default `--age-bound` without time slicing. A shorter bound would let the longest runs monopolize the cluster.
const BASELINE_AGE_BOUND_MS: u64 = 12 * 86_400_000;

const EXAMPLES: &str = "\
The trace is CSV with the columns job_id,submit,tenant,gpus,duration and optionally user,name,pred; \
times in seconds. pred is a predicted duration for --order shortest-predicted. \
Durations are known to the policy only once a run has ended. The cluster is JSON:
  {\"mode\": \"shared\", \"nodes\": [{\"prefix\": \"n\", \"count\": 176, \"gpus\": 8}],
   \"tenants\": {\"nlp\": {\"quota\": 256}},
   \"preempt_overhead\": {\"1\": 7, \"8\": 30, \"inf\": 60}}
In the mode \"partition\" each entry of nodes names its tenant, and nobody borrows.

Examples:
  platform simulate queue --jobs jobs.csv.gz --cluster cluster.json \\
      --out schedule.csv
  platform simulate queue --jobs jobs.csv --cluster cluster.json \\
      --out schedule.csv --history before.csv --json
  platform simulate queue --jobs jobs.csv --cluster cluster.json \\
      --out schedule.csv --policy platform --order fifo
  platform simulate queue --jobs jobs.csv --cluster cluster.json \\
      --out schedule.csv --no-checkpoint-share 0.5";

/// Arguments of `platform simulate queue`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES, override_usage = "\
platform simulate queue [OPTIONS] --jobs <FILE> --cluster <FILE>
       --out <FILE>")]
pub struct Queue {
    /// Runs to schedule: CSV, optionally gzipped
    #[arg(long, value_name = "FILE")]
    pub jobs: PathBuf,
    /// Nodes, tenants' quotas and the cost of a preemption: JSON
    #[arg(long, value_name = "FILE")]
    pub cluster: PathBuf,
    /// Output file for the schedule: CSV, one row per uninterrupted segment of a run
    #[arg(long, value_name = "FILE")]
    pub out: PathBuf,
    /// Past runs for predicting durations, in the format of --jobs
    #[arg(long, value_name = "FILE")]
    pub history: Option<PathBuf>,
    /// Scheduling policy
    #[arg(long, value_name = "NAME", default_value = "standard")]
    pub policy: Policy,
    /// How the pool orders runs, as in `platform pools set`. A new pool has `fifo`
    #[arg(long, value_name = "ORDER", default_value = "least-attained", value_parser = ["fifo", "shortest-predicted", "least-attained"])]
    pub order: String,
    /// Wait time after which a run moves to the front of the queue. The policy `least-attained` uses 12d
    /// [default: 1d]
    #[arg(long = "age-bound", value_name = "TIME", value_parser = parse::duration_ms)]
    pub age_bound_ms: Option<u64>,
    /// Share of the runs, from 0 to 1, that cannot checkpoint and start over when preempted
    #[arg(long, value_name = "SHARE", default_value = "0", value_parser = parse_share, allow_negative_numbers = true)]
    pub no_checkpoint_share: f64,
}

fn parse_share(text: &str) -> Result<f64, &'static str> {
    let share = text
        .parse()
        .ok()
        .filter(|share| (0.0..=1.0).contains(share));
    share.ok_or("expected a number from 0 to 1, such as 0.5 for half of the runs")
}

/// Output of `platform simulate queue`.
#[derive(Serialize)]
struct QueueResult<'a> {
    order: &'static str,
    no_checkpoint_share: f64,
    #[serde(flatten)]
    report: &'a Report,
    assumptions: Vec<String>,
}

/// Scheduling policy to simulate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Policy {
    /// The platform's scheduler, as used by `platform up`
    Platform,
    /// Same as `platform`
    Standard,
    /// Baseline: least attained service within each tenant only; runs do not migrate, and overdue runs keep their GPUs
    LeastAttained,
}

impl Queue {
    fn pool(&self) -> PoolSettings {
        let order = PoolOrder::parse(&self.order);
        let is_baseline = self.policy == Policy::LeastAttained;
        PoolSettings {
            order: order.unwrap_or(PoolOrder::LeastAttained),
            age_bound_ms: self
                .age_bound_ms
                .or(is_baseline.then_some(BASELINE_AGE_BOUND_MS)),
            shares_time_across_tenants: !is_baseline,
        }
    }
}

/// Replays a trace, writes the schedule and prints statistics.
pub fn run(printer: &Printer, args: &Queue) -> Outcome {
    let mut trace = Trace::read(open(&args.jobs)?, &name(&args.jobs)).map_err(usage_error)?;
    trace.disable_checkpoints(args.no_checkpoint_share);
    let cluster = Cluster::read(open(&args.cluster)?, &name(&args.cluster)).map_err(usage_error)?;
    let history = match &args.history {
        Some(path) => Trace::read_history(open(path)?, &name(path)).map_err(usage_error)?,
        None => Trace::default(),
    };
    // Open the output before the replay, so that a wrong path fails at once.
    let out = File::create(&args.out).map_err(on_path("write", &args.out))?;
    let bar = printer.bar(trace.runs.len() as u64, "{msg} {wide_bar} {pos}/{len} runs");
    let started = Instant::now();
    let mut show = |progress| {
        let Progress { ended, now_us } = progress;
        bar.set_position(ended as u64);
        bar.set_message(duration(now_us));
    };
    let outcome = simulate(&trace, &cluster, &history, args.pool(), &mut show);
    bar.finish_and_clear();
    let outcome = outcome.map_err(usage_error)?;
    let elapsed_s = started.elapsed().as_secs_f64();
    let mut out = BufWriter::new(out);
    write_schedule(&mut out, &trace, &cluster, &outcome)
        .and_then(|()| out.flush())
        .map_err(on_path("write", &args.out))?;

    let report = Report::new(&trace, &cluster, &outcome);
    let result = QueueResult {
        order: args.pool().order.as_str(),
        no_checkpoint_share: args.no_checkpoint_share,
        report: &report,
        assumptions: assumptions(&trace, &cluster, args.pool()),
    };
    printer.result(&result, |paint| summary(&result, paint))?;
    printer.note(&format!(
        "{} simulated in {elapsed_s:.1} s ({:.0}x real time); schedule written to {}",
        duration((report.makespan_s * SECOND_US) as u64),
        report.makespan_s / elapsed_s.max(1e-6),
        args.out.display()
    ));
    Ok(exit::DONE)
}

fn open(path: &Path) -> Result<BufReader<File>, Failure> {
    File::open(path).map(BufReader::new).map_err(|error| {
        if error.kind() == std::io::ErrorKind::NotFound {
            Failure::not_found(format!("file not found: {}", path.display()))
                .hint("relative paths start from the current folder")
        } else {
            on_path("read", path)(error)
        }
    })
}

fn name(path: &Path) -> String {
    path.display().to_string()
}

pub(super) fn usage_error(rejection: Rejection) -> Failure {
    let mut failure = Failure::usage(rejection.message);
    failure.body.allowed = rejection.allowed;
    failure.body.hint = rejection.hint;
    failure
}

/// Renders the cluster-wide statistics, then one row per tenant.
fn summary(result: &QueueResult<'_>, paint: Paint) -> String {
    let report = result.report;
    let time = |seconds: f64| duration((seconds * SECOND_US) as u64);
    let percent = |share: f64| format!("{:.2} %", share * 100.0);
    let totals = tables::pairs(&[
        ("order", result.order.to_owned()),
        ("runs", report.runs.to_string()),
        (
            "completion",
            format!(
                "{} on average ({:.0} s)",
                time(report.average_completion_s),
                report.average_completion_s
            ),
        ),
        (
            "waiting",
            format!(
                "{} on average ({:.0} s), p99.9 {}, longest {}",
                time(report.average_queue_s),
                report.average_queue_s,
                time(report.p999_queue_s),
                time(report.longest_queue_s)
            ),
        ),
        (
            "preemptions",
            format!(
                "{}: {} reclaimed, {} displaced, {} moved",
                report.preemptions, report.reclaimed, report.displaced, report.moved
            ),
        ),
        (
            "lost work",
            format!("{:.1} GPU hours", report.lost_gpu_hours),
        ),
        (
            "utilisation",
            format!(
                "{} of {} GPUs during the submission period",
                percent(report.utilisation_of_submit_window),
                report.gpus
            ),
        ),
        (
            "quotas",
            format!(
                "every quota was at least {} satisfied, and violated at most {} of the time",
                percent(report.least_quota_satisfaction),
                percent(report.worst_quota_violation_share)
            ),
        ),
    ]);
    let rows = report
        .tenants
        .iter()
        .map(|tenant| {
            vec![
                tenant.tenant.clone(),
                tenant.runs.to_string(),
                tenant.quota_gpus.to_string(),
                format!("{:.0}", tenant.gpu_hours),
                time(tenant.average_queue_s),
                time(tenant.p99_queue_s),
                time(tenant.longest_queue_s),
                percent(tenant.quota_satisfaction),
                percent(tenant.quota_violation_share),
            ]
        })
        .collect();
    let tenants = tables::ranked_table(
        &[
            ("tenant", 0),
            ("runs", 2),
            ("quota", 3),
            ("GPU hours", 5),
            ("mean wait", 1),
            ("p99", 2),
            ("longest", 6),
            ("satisfied", 4),
            ("violated", 4),
        ],
        rows,
        paint,
    );
    with_assumptions(
        &format!("{}\n\n{tenants}", totals.trim_end()),
        &result.assumptions,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: &str = r#"{"mode": "shared", "nodes": [{"id": "a", "gpus": 8}],
        "tenants": {"nlp": {"quota": 8}}, "preempt_overhead": {"inf": 1}}"#;

    fn replay(jobs: &str, cluster: &str) -> (Result<u8, Failure>, Option<String>) {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let path = |name: &str| folder.path().join(name);
        std::fs::write(path("jobs.csv"), jobs).expect("write the trace");
        std::fs::write(path("cluster.json"), cluster).expect("write the cluster file");
        let printer = Printer::new(true, true, cli_output::Colour::Never);
        let args = Queue {
            jobs: path("jobs.csv"),
            cluster: path("cluster.json"),
            out: path("schedule.csv"),
            history: None,
            policy: Policy::Platform,
            order: "least-attained".to_owned(),
            age_bound_ms: None,
            no_checkpoint_share: 0.0,
        };
        let outcome = run(&printer, &args);
        let schedule = std::fs::read_to_string(path("schedule.csv")).ok();
        (outcome, schedule)
    }

    #[test]
    fn replays_trace_and_writes_schedule() {
        let jobs = "job_id,submit,tenant,gpus,duration\nx,0,nlp,8,100\ny,5,nlp,2,10\n";
        let (outcome, schedule) = replay(jobs, CLUSTER);
        assert_eq!(outcome, Ok(exit::DONE));
        insta::assert_snapshot!(schedule.unwrap_or_default(), @r"
        job_id,segment,start,end,nodes
        x,0,0,100,a:8
        y,0,100,110,a:2
        ");
    }

    #[test]
    fn invalid_file_error_lists_allowed_values() {
        let error_for = |jobs: &str, cluster: &str| {
            let failure = replay(jobs, cluster).0.expect_err("the input is invalid");
            assert_eq!(failure.exit, exit::USAGE);
            // Strip the temporary folder, whose name is random.
            let text = failure.to_string();
            let start = text
                .find("jobs.csv")
                .or(text.find("cluster.json"))
                .unwrap_or(0);
            text[start..].to_owned()
        };
        let header = "job_id,submit,tenant,gpus,duration\n";
        let all: Vec<String> = [
            error_for("", CLUSTER),
            error_for("job_id,submit\n", CLUSTER),
            error_for(&format!("{header}x,-1,nlp,1,1\n"), CLUSTER),
            error_for(&format!("{header}x,0,cv,1,1\n"), CLUSTER),
            error_for(&format!("{header}x,0,nlp,9,1\n"), CLUSTER),
            error_for(&format!("{header}x,0,nlp,1,1\n"), "{"),
        ]
        .into();
        insta::assert_snapshot!(all.join("\n\n"));
    }

    #[test]
    fn share_must_be_between_zero_and_one() {
        assert_eq!(parse_share("0.5"), Ok(0.5));
        for text in ["50", "-0.1", "NaN", "half", ""] {
            assert!(parse_share(text).is_err(), "{text}");
        }
    }

    #[test]
    fn missing_file_error_includes_path() {
        let failure = open(Path::new("no-such-trace.csv")).expect_err("no such file");
        assert_eq!(failure.exit, exit::NOT_FOUND);
        insta::assert_snapshot!(failure, @r"
        file not found: no-such-trace.csv
          hint: relative paths start from the current folder
        ");
    }
}
