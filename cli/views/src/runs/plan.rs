//! What a submit would do, and what a run did: the two texts with which every `platform run` begins and ends. Pure.

use super::spec::{self, command_line, devices_asked, on_disconnect, tags};
use crate::{
    budgets_drawn_on, elements, first_failure, first_sets, grant, is_own_metric, outlook, outputs,
    pools_asked, resumed,
};
use cli_output::Paint;
use cli_output::amounts::{bytes, count, gpu_hours, memory, metric, milli, money};
use cli_output::tables::{indented, pairs, plain};
use cli_project::{dependencies, launcher};
use platform_proto::http::{CostReport, RunSpec, RunView, SubmitResponse, TrackedRun};
use platform_spec::{duration, duration_ms};

/// Preparing is charged too: from here on the summary says how long it took.
const WORTH_SAYING_US: u64 = 1_000_000;
/// A long tail of metrics hides the summary; `runs show` has them all.
const MOST_METRICS: usize = 12;

type Rows = Vec<(&'static str, String)>;

/// What is uploaded, for the plan.
#[derive(Debug, Clone, PartialEq)]
pub struct Upload {
    /// Files in the package.
    pub files: usize,
    /// Their size.
    pub folder_bytes: u64,
    /// The package's size.
    pub packed_bytes: u64,
    /// The store has it already.
    pub stored: bool,
}

/// The plan, shown before a submit.
pub fn plan(plan: &SubmitResponse, upload: Option<&Upload>, paint: Paint) -> String {
    let mut rows = workload(plan, upload);
    rows.extend(place(plan));
    rows.extend(order(&plan.spec));
    rows.extend(elements_of(plan));
    rows.extend(times(plan));
    rows.extend(saving(&plan.spec));
    rows.extend([
        ("price", price(plan)),
        ("budgets", budgets_drawn_on(&plan.budgets)),
        ("queue", queue(plan)),
    ]);
    let mut text = paint.bold("plan") + "\n" + &indented(&pairs(&rows));
    for warning in &plan.warnings {
        let warns = paint.yellow("warning:");
        text.push_str(&format!("{warns} {}\n", plain(warning)));
    }
    text
}

/// Marks what the server has filled in.
fn default(plan: &SubmitResponse, fields: &[&str]) -> &'static str {
    let is_default = |field: &String| fields.contains(&field.as_str());
    match plan.defaulted.iter().any(is_default) {
        true => " (default)",
        false => "",
    }
}

/// What runs, and what it brings along.
fn workload(plan: &SubmitResponse, upload: Option<&Upload>) -> Rows {
    let spec = &plan.spec;
    let requirements = spec.requirements_path.as_deref();
    let requirements = requirements.map(|path| match dependencies::read_from(path) {
        Some(file) => format!("dependencies in {}", plain(file)),
        None => plain(path),
    });
    let requirements = requirements.map(|text| match spec.launch.constraints.len() {
        0 => text,
        count => format!("{text}, pinned versions: {count}"),
    });
    let image = spec.image.as_deref();
    let image = image.map(|image| plain(image) + default(plan, &["image"]));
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
        true => "stored already".to_owned(),
        false => format!("{} to send", bytes(upload.packed_bytes)),
    };
    format!("{files}, {}, {sent}", bytes(upload.folder_bytes))
}

/// On which devices it runs, and who is charged.
fn place(plan: &SubmitResponse) -> Rows {
    let spec = &plan.spec;
    let is_default = default(plan, &["gpus", "gpu_share_milli"]);
    let simulated = if plan.simulated { ", simulated" } else { "" };
    let cpus = spec.cpu_milli.map(|cpus| format!("{} CPUs", milli(cpus)));
    let reserved: Vec<String> = cpus
        .into_iter()
        .chain(spec.memory_mib.map(memory))
        .collect();
    let tenant = spec.tenant.as_deref();
    let tenant = tenant.map(|tenant| plain(tenant) + default(plan, &["tenant"]));
    vec![
        (
            "devices",
            format!("{}{is_default}{simulated}", devices_asked(spec)),
        ),
        ("processes", plain(&launcher::processes(spec))),
        ("reserved", reserved.join(", ")),
        ("pool", pools_asked(spec) + default(plan, &["pool"])),
        ("tenant", tenant.unwrap_or_default()),
        ("tags", charged_to(spec, "none")),
        (
            "model",
            spec.model.as_deref().map(plain).unwrap_or_default(),
        ),
    ]
}

/// Its cost tags, or `none` where it has none.
fn charged_to(spec: &RunSpec, none: &str) -> String {
    match spec.tags.is_empty() {
        true => none.to_owned(),
        false => tags(&spec.tags),
    }
}

/// Who goes first, and what it waits for.
fn order(spec: &RunSpec) -> Rows {
    let priority = spec::shown(spec.priority, spec.priority_class.as_deref());
    let preemption = match spec.preemptible {
        Some(false) => "never: it borrows no idle quota either",
        _ => "",
    };
    let racks = match spec.spread && spec.nodes > 1 {
        true => "as many as there are",
        false => "",
    };
    vec![
        ("priority", plain(&priority)),
        ("preemption", preemption.to_owned()),
        ("follows", plain(&spec.after.join(", "))),
        ("racks", racks.to_owned()),
        ("cut off", on_disconnect(spec)),
    ]
}

/// The runs of an array.
fn elements_of(plan: &SubmitResponse) -> Rows {
    let Some(count) = &plan.elements else {
        return Vec::new();
    };
    vec![
        ("runs", elements(count.size, count.most_alive)),
        ("sweep", first_sets(&count.first_parameters, count.size)),
    ]
}

/// How long it may take, and how often it is tried.
fn times(plan: &SubmitResponse) -> Rows {
    let spec = &plan.spec;
    let limit = spec.time_limit_ms;
    let limit = limit.map(|ms| duration_ms(ms) + default(plan, &["time_limit_ms"]));
    let warning = spec.warning.as_ref().map(|warning| {
        let before = duration_ms(warning.before_ms);
        format!("{} {before} before the time limit", warning.signal.as_str())
    });
    let start = spec.start_deadline_ms;
    let start = start.map(|ms| format!("{}, or never", duration_ms(ms)));
    let retries = Some(spec.retries).filter(|retries| *retries > 0);
    vec![
        ("time limit", limit.unwrap_or_default()),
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

/// How it saves and resumes, where that is not the default.
fn saving(spec: &RunSpec) -> Rows {
    let launch = &spec.launch;
    let outputs = match (launch.no_keep, launch.keep.join(", ")) {
        (true, kept) if kept.is_empty() => "discarded".to_owned(),
        (true, kept) => format!("only {kept}"),
        (false, kept) if kept.is_empty() => kept,
        (false, kept) => format!("all of {kept}; others up to the limit"),
    };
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
        ("outputs", plain(&outputs)),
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
    let place = match plan.queue_ahead {
        0 => "next in the queue".to_owned(),
        ahead => format!("{ahead} ahead of it"),
    };
    match &plan.waits_because {
        None => place,
        Some(why) => format!("{place}; waits: {}", plain(why)),
    }
}

/// The plan of a dry run: with what the run would have before it.
pub fn dry_run(
    plan: &SubmitResponse,
    upload: Option<&Upload>,
    now_us: u64,
    paint: Paint,
) -> String {
    let mut text = self::plan(plan, upload, paint);
    if let Some(seen) = &plan.outlook {
        let counts: String = plan
            .reasons
            .iter()
            .map(|reason| format!("{}\n", plain(reason)))
            .collect();
        text.push_str(&paint.bold("until it starts"));
        text.push('\n');
        text.push_str(&indented(&(counts + &outlook(seen, now_us))));
    }
    text
}

/// `1.10 USD an hour`; of an array that of one run, and of as many as there may be at once.
fn price(plan: &SubmitResponse) -> String {
    let at_most = if plan.price_at_most { "at most " } else { "" };
    let one = money(plan.price_per_hour_micro, &plan.currency);
    let Some(count) = &plan.elements else {
        return format!("{at_most}{one} an hour");
    };
    let alive = count.most_alive.unwrap_or(count.size).min(count.size);
    let all = plan.price_per_hour_micro.saturating_mul(u64::from(alive));
    format!(
        "{at_most}{one} an hour each, {} with {alive} at once",
        money(all, &plan.currency)
    )
}

/// What a run did, shown when it has ended.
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
    let files = tracked.map(own_files).filter(|files| *files > 0);
    let rows = pairs(&[
        ("name", plain(&run.spec.name)),
        ("took", took(run).unwrap_or_default()),
        ("attempts", shown(attempts)),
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
        ("files", shown(files)),
        (
            "outputs",
            tracked
                .map(|tracked| outputs(tracked, run.ended_us.unwrap_or(0)))
                .unwrap_or_default(),
        ),
        ("devices", held(run)),
        ("cost", cost(run)),
        ("charged to", charged_to(&run.spec, "no tag")),
        ("team", team(run, team_cost).unwrap_or_default()),
    ]);
    headline(run, tracked, paint) + &indented(&rows) + &next_commands(run, tracked)
}

fn shown(count: Option<usize>) -> String {
    count.map(|count| count.to_string()).unwrap_or_default()
}

/// How it ended, and why.
fn headline(run: &RunView, tracked: Option<&TrackedRun>, paint: Paint) -> String {
    let exit = match run.exit_code {
        Some(0) | None => String::new(),
        Some(code) => format!(", exit code {code}"),
    };
    let (why, hint) = match (run.state.as_str(), &run.detail, tracked.and_then(raised)) {
        // The exit code is then another program's.
        ("succeeded", _, Some(error)) => (
            format!(", but it recorded an error: {error}"),
            format!(
                "{} a pipeline's exit code is that of its last command, unless it begins with: set -o pipefail\n",
                paint.bold("hint:")
            ),
        ),
        ("succeeded", ..) | (_, None, _) => (String::new(), String::new()),
        (_, Some(why), _) => (format!(": {}", plain(why)), String::new()),
    };
    let (id, state) = (paint.bold(&run.id), paint.state(&run.state));
    format!("{id} {state}{exit}{why}\n{hint}")
}

fn took(run: &RunView) -> Option<String> {
    let (start_us, end_us) = run.started_us.zip(run.ended_us)?;
    let last = run.attempts.last();
    let prepared_us = last.and_then(|last| Some(last.started_us?.saturating_sub(last.placed_us)));
    let prepared = prepared_us
        .filter(|us| *us >= WORTH_SAYING_US)
        .map(|us| format!(", after {} of preparing", duration(us)));
    Some(duration(end_us.saturating_sub(start_us)) + &prepared.unwrap_or_default())
}

/// The newest value of each of its own metrics.
fn metrics(tracked: &TrackedRun) -> String {
    let own = tracked.metrics.iter().filter(|(key, _)| is_own_metric(key));
    let mut metrics: Vec<String> = own
        .map(|(key, latest)| format!("{} {}", plain(key), metric(latest.value)))
        .collect();
    if metrics.len() > MOST_METRICS {
        let more = metrics.len() - MOST_METRICS;
        metrics.truncate(MOST_METRICS);
        metrics.push(format!("and {more} more"));
    }
    metrics.join("\n")
}

/// The devices of its last attempt.
fn held(run: &RunView) -> String {
    let members = run.attempts.last().map(|attempt| &attempt.members);
    let held: Vec<String> = members
        .into_iter()
        .flatten()
        .flat_map(|member| {
            let node = plain(&member.node);
            let devices = member.devices.iter();
            devices.map(move |device| format!("{} on {node}", grant(device)))
        })
        .collect();
    match held.is_empty() {
        true => "none".to_owned(),
        false => held.join("\n"),
    }
}

fn cost(run: &RunView) -> String {
    let cost = money(run.cost_micro, &run.currency);
    match run.gpu_us {
        0 => cost,
        gpu_us => format!("{cost} for {} GPU hours", gpu_hours(gpu_us)),
    }
}

/// What its team has spent in all.
fn team(run: &RunView, report: Option<&CostReport>) -> Option<String> {
    let (team, report) = run.spec.tags.get("team").zip(report)?;
    let row = report.rows.iter().find(|row| row.key == *team)?;
    let spent = money(row.cost_micro, &report.currency);
    Some(format!("{} has spent {spent} in 30 days", plain(team)))
}

/// The error by which its script ended, without the way there.
fn raised(tracked: &TrackedRun) -> Option<String> {
    let mut lines = tracked.error.as_deref()?.lines().rev();
    lines.find(|line| !line.trim().is_empty()).map(plain)
}

/// How many files it has kept beside its log.
fn own_files(tracked: &TrackedRun) -> usize {
    let files = tracked.artifacts.iter();
    files
        .filter(|file| !file.path.starts_with("logs/attempt-"))
        .count()
}

fn next_commands(run: &RunView, tracked: Option<&TrackedRun>) -> String {
    let mut next = vec![(format!("platform runs show {}", run.id), "all about it")];
    if run.state == "succeeded" {
        if let Some(version) = tracked.and_then(|tracked| tracked.models.first()) {
            next.push((
                format!("platform models show {}", plain(&version.name)),
                "every version of the model",
            ));
        }
        if tracked.is_some_and(|tracked| own_files(tracked) > 0) {
            next.push((
                format!("platform artifacts download {}", run.id),
                "fetch its files",
            ));
        }
    } else {
        next.push((format!("platform logs {}", run.id), "its whole log"));
    }
    next.push((
        "platform cost --by team".to_owned(),
        "what each team has spent",
    ));
    let width = next
        .iter()
        .map(|(command, _)| command.len())
        .max()
        .unwrap_or(0);
    let lines: Vec<String> = next
        .iter()
        .map(|(command, what)| format!("{command:width$}  {what}"))
        .collect();
    format!("next\n{}", indented(&lines.join("\n")))
}
