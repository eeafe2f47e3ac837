//! Renders the plan that `platform run` prints before submitting, and the summary that it prints at the end.

use super::spec::{self, command_line, on_disconnect, requested_devices, tags};
use crate::{
    applicable_budgets, elements, first_failure, first_sets, grant, is_user_metric, outputs,
    requested_pools, resumed, start_estimate,
};
use cli_output::Paint;
use cli_output::amounts::{bytes, count, gpu_hours, memory, metric, milli, money};
use cli_output::tables::{indented, pairs, plain};
use cli_project::{dependencies, launcher};
use platform_proto::http::{CostReport, RunSpec, RunView, SubmitResponse, TrackedRun};
use platform_spec::{duration, duration_ms};

/// Shortest setup time that the run summary reports. Setup time is shown because it is billed.
const MIN_REPORTED_SETUP_US: u64 = 1_000_000;
/// Maximum metrics in the summary. `runs show` lists all of them.
const MAX_METRICS: usize = 12;

type Rows = Vec<(&'static str, String)>;

/// Size and upload status of the packed working folder, shown before a run is submitted.
#[derive(Debug, Clone, PartialEq)]
pub struct Upload {
    pub files: usize,
    /// Total size of the files before packing.
    pub folder_bytes: u64,
    pub packed_bytes: u64,
    /// Whether the server already has this packed folder, so that no upload is needed.
    pub stored: bool,
    /// Whether the folder has `.platformignore` rules that apply to the run's outputs.
    pub excludes_outputs: bool,
}

/// Renders the preview of a run's settings and price that is shown before the run is submitted.
pub fn plan(plan: &SubmitResponse, upload: Option<&Upload>, paint: Paint) -> String {
    let mut rows = workload_rows(plan, upload);
    rows.extend(spec::data_rows(&plan.spec));
    rows.extend(resource_rows(plan));
    rows.extend(scheduling_rows(&plan.spec));
    rows.extend(array_rows(plan));
    rows.extend(limit_rows(plan));
    rows.extend(checkpoint_rows(&plan.spec, upload));
    rows.extend([
        ("price", price(plan)),
        ("budgets", applicable_budgets(&plan.budgets)),
        ("queue", queue(plan)),
    ]);
    let mut text = paint.bold("plan") + "\n" + &indented(&pairs(&rows));
    for warning in &plan.warnings {
        let label = paint.yellow("warning:");
        text.push_str(&format!("{label} {}\n", plain(warning)));
    }
    text
}

/// Returns ` (default)` if the server filled in any of `fields`.
fn default_marker(plan: &SubmitResponse, fields: &[&str]) -> &'static str {
    let is_default = |field: &String| fields.contains(&field.as_str());
    match plan.defaulted.iter().any(is_default) {
        true => " (default)",
        false => "",
    }
}

fn workload_rows(plan: &SubmitResponse, upload: Option<&Upload>) -> Rows {
    let spec = &plan.spec;
    let requirements = spec.requirements_path.as_deref();
    let requirements = requirements.map(|path| match dependencies::source_file(path) {
        Some(file) => format!("dependencies in {}", plain(file)),
        None => plain(path),
    });
    let requirements = requirements.map(|text| match spec.launch.constraints.len() {
        0 => text,
        count => format!("{text}, pinned versions: {count}"),
    });
    let image = spec.image.as_deref();
    let image = image.map(|image| plain(image) + default_marker(plan, &["image"]));
    vec![
        ("name", plain(&spec.name)),
        ("command", plain(&command_line(&spec.command))),
        ("folder", upload.map(folder).unwrap_or_default()),
        ("requirements", requirements.unwrap_or_default()),
        ("image", image.unwrap_or_default()),
        ("secrets", plain(&spec.secrets.join(", "))),
    ]
}

fn folder(upload: &Upload) -> String {
    let files = count(upload.files as u64, "file", "files");
    let sent = match upload.stored {
        true => "already uploaded".to_owned(),
        false => format!("{} to send", bytes(upload.packed_bytes)),
    };
    format!("{files}, {}, {sent}", bytes(upload.folder_bytes))
}

/// Returns the rows for devices, pool and cost attribution.
fn resource_rows(plan: &SubmitResponse) -> Rows {
    let spec = &plan.spec;
    let is_default = default_marker(plan, &["gpus", "gpu_share_milli"]);
    let simulated = if plan.simulated { ", simulated" } else { "" };
    let cpus = spec.cpu_milli.map(|cpus| format!("{} CPUs", milli(cpus)));
    let reserved: Vec<String> = cpus
        .into_iter()
        .chain(spec.memory_mib.map(memory))
        .collect();
    let tenant = spec.tenant.as_deref();
    let tenant = tenant.map(|tenant| plain(tenant) + default_marker(plan, &["tenant"]));
    vec![
        (
            "devices",
            format!("{}{is_default}{simulated}", requested_devices(spec)),
        ),
        ("processes", plain(&launcher::processes(spec))),
        ("reserved", reserved.join(", ")),
        (
            "pool",
            requested_pools(spec) + default_marker(plan, &["pool"]),
        ),
        ("tenant", tenant.unwrap_or_default()),
        ("tags", charged_to(spec, "none")),
        (
            "model",
            spec.model.as_deref().map(plain).unwrap_or_default(),
        ),
    ]
}

/// Formats the cost tags, or returns the fallback text `none` if the run has no tags.
fn charged_to(spec: &RunSpec, none: &str) -> String {
    match spec.tags.is_empty() {
        true => none.to_owned(),
        false => tags(&spec.tags),
    }
}

fn scheduling_rows(spec: &RunSpec) -> Rows {
    let priority = spec::format_priority(spec.priority, spec.priority_class.as_deref());
    let preemption = match spec.preemptible {
        Some(false) => "never; the run cannot borrow idle quota",
        _ => "",
    };
    let racks = match spec.spread && spec.nodes > 1 {
        true => "spread over as many racks as possible",
        false => "",
    };
    vec![
        ("priority", plain(&priority)),
        ("preemption", preemption.to_owned()),
        ("depends on", plain(&spec.after.join(", "))),
        ("racks", racks.to_owned()),
        ("on disconnect", on_disconnect(spec)),
    ]
}

fn array_rows(plan: &SubmitResponse) -> Rows {
    let Some(count) = &plan.elements else {
        return Vec::new();
    };
    vec![
        ("runs", elements(count.size, count.most_alive)),
        ("sweep", first_sets(&count.first_parameters, count.size)),
        (
            "metric",
            count
                .objective
                .as_ref()
                .map(super::arrays::objective)
                .unwrap_or_default(),
        ),
    ]
}

fn limit_rows(plan: &SubmitResponse) -> Rows {
    let spec = &plan.spec;
    let limit = spec.time_limit_ms;
    let limit = limit.map(|ms| duration_ms(ms) + default_marker(plan, &["time_limit_ms"]));
    let warning = spec.warning.as_ref().map(|warning| {
        let before = duration_ms(warning.before_ms);
        format!("{} {before} before the time limit", warning.signal.as_str())
    });
    let start = spec.start_deadline_ms;
    let start = start.map(|ms| format!("{}, or never", duration_ms(ms)));
    let retries = Some(spec.retries).filter(|retries| *retries > 0);
    vec![
        ("time limit", limit.unwrap_or_default()),
        (
            "total time limit",
            spec.total_time_limit_ms
                .map(duration_ms)
                .unwrap_or_default(),
        ),
        ("warning", warning.unwrap_or_default()),
        ("start within", start.unwrap_or_default()),
        (
            "retries",
            retries
                .map(|retries| retries.to_string())
                .unwrap_or_default(),
        ),
    ]
}

/// Returns the rows for non-default checkpoint and output settings.
fn checkpoint_rows(spec: &RunSpec, upload: Option<&Upload>) -> Rows {
    let launch = &spec.launch;
    let outputs = match (launch.no_keep, launch.keep.join(", ")) {
        (true, paths) if paths.is_empty() => "discarded".to_owned(),
        (true, paths) => format!("only {paths}"),
        (false, paths) if paths.is_empty() => paths,
        (false, paths) => format!("all of {paths}; other files up to the size limit"),
    };
    let mut outputs = plain(&outputs);
    if !launch.no_keep && upload.is_some_and(|upload| upload.excludes_outputs) {
        if !outputs.is_empty() {
            outputs.push('\n');
        }
        outputs += "those named by .platformignore stay on the node for three days (a provisioned pool uploads them)\n\
                    to store them, add --keep PATH; for files that git does not track, use .gitignore instead";
    }

    vec![
        (
            "resumes from",
            plain(launch.resume_from.as_deref().unwrap_or_default()),
        ),
        (
            "checkpoints",
            plain(launch.checkpoint_dir.as_deref().unwrap_or_default()),
        ),
        (
            "stall timeout",
            launch.stall_timeout_ms.map(duration_ms).unwrap_or_default(),
        ),
        ("outputs", outputs),
    ]
}

fn queue(plan: &SubmitResponse) -> String {
    if plan.starts_now {
        return match &plan.starts_in_pool {
            Some(pool) if !plan.spec.fallback_pools.is_empty() => {
                format!("starts now in pool {}", plain(pool))
            }
            _ => "starts now".to_owned(),
        };
    }
    let position = match plan.queue_ahead {
        0 => "next in the queue".to_owned(),
        ahead => format!("{ahead} ahead in the queue"),
    };
    match &plan.waits_because {
        None => position,
        Some(reason) => format!("{position}; waits: {}", plain(reason)),
    }
}

/// Renders the plan of a dry run, including the start estimate.
pub fn dry_run(
    plan: &SubmitResponse,
    upload: Option<&Upload>,
    now_us: u64,
    paint: Paint,
) -> String {
    let mut text = self::plan(plan, upload, paint);
    if let Some(estimate) = &plan.outlook {
        let counts: String = plan
            .reasons
            .iter()
            .map(|reason| format!("{}\n", plain(reason)))
            .collect();
        text.push_str(&paint.bold("start estimate"));
        text.push('\n');
        text.push_str(&indented(&(counts + &start_estimate(estimate, now_us))));
    }
    text
}

/// Formats the hourly price. For an array, gives the price per run and at maximum concurrency.
fn price(plan: &SubmitResponse) -> String {
    let at_most = if plan.price_at_most { "at most " } else { "" };
    let one = money(plan.price_per_hour_micro, &plan.currency);
    let Some(count) = &plan.elements else {
        return format!("{at_most}{one} an hour");
    };
    let concurrency = count.most_alive.unwrap_or(count.size).min(count.size);
    let all = plan
        .price_per_hour_micro
        .saturating_mul(u64::from(concurrency));
    format!(
        "{at_most}{one} an hour per run, {} with {concurrency} at once",
        money(all, &plan.currency)
    )
}

pub fn summary(
    run: &RunView,
    tracked: Option<&TrackedRun>,
    team_cost: Option<&CostReport>,
    paint: Paint,
) -> String {
    let attempts = Some(run.attempts.len()).filter(|attempts| *attempts > 1);
    let models = tracked.iter().flat_map(|tracked| &tracked.models);
    let models: Vec<String> = models
        .map(|version| format!("{} version {}", plain(&version.name), version.version))
        .collect();
    let files = tracked.map(artifact_count).filter(|files| *files > 0);
    let rows = pairs(&[
        ("name", plain(&run.spec.name)),
        ("duration", elapsed(run).unwrap_or_default()),
        ("attempts", optional_count(attempts)),
        (
            "checkpoint",
            tracked
                .and_then(|tracked| resumed(tracked, run.attempts.last()?.number))
                .unwrap_or_default(),
        ),
        (
            "first failure",
            tracked
                .and_then(|tracked| first_failure(run, tracked))
                .unwrap_or_default(),
        ),
        ("metrics", tracked.map(metrics).unwrap_or_default()),
        ("models", models.join("\n")),
        ("files", optional_count(files)),
        (
            "outputs",
            tracked
                .map(|tracked| outputs(tracked, run.ended_us.unwrap_or(0)))
                .unwrap_or_default(),
        ),
        ("devices", allocated_devices(run)),
        ("warning", spec::warnings(&run.warnings)),
        ("cost", cost(run)),
        ("charged to", charged_to(&run.spec, "no tag")),
        ("team", team(run, team_cost).unwrap_or_default()),
    ]);
    headline(run, tracked, paint) + &indented(&rows) + &next_commands(run, tracked)
}

fn optional_count(count: Option<usize>) -> String {
    count.map(|count| count.to_string()).unwrap_or_default()
}

/// Formats the run's final state, exit code and reason.
fn headline(run: &RunView, tracked: Option<&TrackedRun>, paint: Paint) -> String {
    let exit = match run.exit_code {
        Some(0) | None => String::new(),
        Some(code) => format!(", exit code {code}"),
    };
    let (reason, hint) = match (
        run.state.as_str(),
        &run.detail,
        tracked.and_then(last_error_line),
    ) {
        // The script recorded an error but the exit code is 0, as happens with `python train.py | tee log`.
        ("succeeded", _, Some(error)) => (
            format!(", but it recorded an error: {error}"),
            format!(
                "{} a shell pipeline returns its last command's exit code; to catch earlier failures, use: set -o pipefail\n",
                paint.bold("hint:")
            ),
        ),
        ("succeeded", ..) | (_, None, _) => (String::new(), String::new()),
        (_, Some(reason), _) => (format!(": {}", plain(reason)), String::new()),
    };
    let (id, state) = (paint.bold(&run.id), paint.state(&run.state));
    format!("{id} {state}{exit}{reason}\n{hint}")
}

fn elapsed(run: &RunView) -> Option<String> {
    let (start_us, end_us) = run.started_us.zip(run.ended_us)?;
    let last = run.attempts.last();
    let prepared_us = last.and_then(|last| Some(last.started_us?.saturating_sub(last.placed_us)));
    let prepared = prepared_us
        .filter(|us| *us >= MIN_REPORTED_SETUP_US)
        .map(|us| format!(", after {} of setup", duration(us)));
    Some(duration(end_us.saturating_sub(start_us)) + &prepared.unwrap_or_default())
}

/// Formats the latest value of each user metric.
fn metrics(tracked: &TrackedRun) -> String {
    let user_metrics = tracked
        .metrics
        .iter()
        .filter(|(key, _)| is_user_metric(key));
    let mut metrics: Vec<String> = user_metrics
        .map(|(key, latest)| format!("{} {}", plain(key), metric(latest.value)))
        .collect();
    if metrics.len() > MAX_METRICS {
        let more = metrics.len() - MAX_METRICS;
        metrics.truncate(MAX_METRICS);
        metrics.push(format!("and {more} more"));
    }
    metrics.join("\n")
}

fn allocated_devices(run: &RunView) -> String {
    let ranks = run.attempts.last().map(|attempt| &attempt.members);
    let lines: Vec<String> = ranks
        .into_iter()
        .flatten()
        .flat_map(|rank| {
            let node = plain(&rank.node);
            let devices = rank.devices.iter();
            devices.map(move |device| format!("{} on {node}", grant(device)))
        })
        .collect();
    match lines.is_empty() {
        true => "none".to_owned(),
        false => lines.join("\n"),
    }
}

fn cost(run: &RunView) -> String {
    let cost = money(run.cost_micro, &run.currency);
    match run.gpu_us {
        0 => cost,
        gpu_us => format!("{cost} for {} GPU hours", gpu_hours(gpu_us)),
    }
}

/// Formats the spending of the run's team over the last 30 days.
fn team(run: &RunView, report: Option<&CostReport>) -> Option<String> {
    let (team, report) = run.spec.tags.get("team").zip(report)?;
    let row = report.rows.iter().find(|row| row.key == *team)?;
    let spent = money(row.cost_micro, &report.currency);
    Some(format!("{} has spent {spent} in 30 days", plain(team)))
}

fn last_error_line(tracked: &TrackedRun) -> Option<String> {
    let mut lines = tracked.error.as_deref()?.lines().rev();
    lines.find(|line| !line.trim().is_empty()).map(plain)
}

/// Counts the run's artifacts, excluding logs.
fn artifact_count(tracked: &TrackedRun) -> usize {
    let files = tracked.artifacts.iter();
    files
        .filter(|file| !file.path.starts_with("logs/attempt-"))
        .count()
}

fn next_commands(run: &RunView, tracked: Option<&TrackedRun>) -> String {
    let mut next = vec![(format!("platform runs show {}", run.id), "show run details")];
    if run.state == "succeeded" {
        if let Some(version) = tracked.and_then(|tracked| tracked.models.first()) {
            next.push((
                format!("platform models show {}", plain(&version.name)),
                "list model versions",
            ));
        }
        if tracked.is_some_and(|tracked| artifact_count(tracked) > 0) {
            next.push((
                format!("platform artifacts download {}", run.id),
                "download artifacts",
            ));
        }
    } else {
        next.push((format!("platform logs {}", run.id), "show the full log"));
    }
    next.push(("platform cost --by team".to_owned(), "show costs by team"));
    let width = next
        .iter()
        .map(|(command, _)| command.len())
        .max()
        .unwrap_or(0);
    let lines: Vec<String> = next
        .iter()
        .map(|(command, description)| format!("{command:width$}  {description}"))
        .collect();
    format!("next\n{}", indented(&lines.join("\n")))
}
