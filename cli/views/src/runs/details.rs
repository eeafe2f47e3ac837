//! Renders lists, details and comparisons of runs.

use super::spec::{
    command_line, data_rows, format_priority, on_disconnect, requested_devices, tags,
};
use super::{
    array_row, element, first_failure, idle, parameters, pool, resumed, start_estimate, training,
    unsent,
};
use cli_output::Paint;
use cli_output::amounts::{ago, bytes, gpu_hours, memory, metric, milli, money, utc_timestamp};
use cli_output::tables::{indented, pairs, plain, ranked_table, short_name, side_by_side, table};
use platform_proto::http::*;
use platform_spec::{duration, duration_ms};
use std::collections::{BTreeMap, BTreeSet};

/// Formats the duration of the run's last attempt, excluding any time spent in the queue after a preemption.
fn run_duration(run: &RunView, now_us: u64) -> String {
    run.started_us.map_or_else(String::new, |start| {
        let stopped = run.attempts.last().and_then(|attempt| attempt.ended_us);
        let end = stopped.or(run.ended_us).unwrap_or(now_us);
        duration(end.saturating_sub(start))
    })
}

fn state(run: &RunView) -> &str {
    match &run.element {
        Some(element) if element.stopped_early => "stopped early",
        _ => &run.state,
    }
}

/// Returns a run's tags except for the one that holds its note.
fn without_note(run: &TrackedRun) -> BTreeMap<String, String> {
    let mut tags = run.tags.clone();
    tags.retain(|key, _| run.note.is_none() || key != NOTE_TAG);
    tags
}

/// Makes a note safe to print, keeping its lines.
pub fn note_text(note: &str) -> String {
    note.lines().map(plain).collect::<Vec<_>>().join("\n")
}

/// Renders `platform runs list`.
pub fn runs(list: &RunList, now_us: u64, paint: Paint) -> String {
    if list.runs.is_empty() && list.arrays.is_empty() {
        return "no runs; start one with `platform run --tag team=… train.py`\n".to_owned();
    }
    // Sort runs and arrays newest first, by the number in their ID. An array shares the number of its first run.
    let number = |id: &str| -> u64 {
        let digits = id.rsplit('-').next().unwrap_or_default();
        digits.parse().unwrap_or(0)
    };
    let mut rows: Vec<Vec<String>> = list
        .runs
        .iter()
        .map(|run| {
            vec![
                run.id.clone(),
                run_name(run),
                state(run).to_owned(),
                pool::short(run),
                plain(&format_priority(
                    run.spec.priority,
                    run.spec.priority_class.as_deref(),
                )),
                plain(&run.user),
                tags(
                    &run.added_tags
                        .clone()
                        .into_iter()
                        .chain(run.spec.tags.clone())
                        .collect(),
                ),
                requested_devices(&run.spec)
                    + if run.simulated { " (simulated)" } else { "" }
                    + &idle::cost_suffix(run),
                run_duration(run, now_us),
                money(run.cost_micro, &run.currency),
                ago(run.submitted_us, now_us),
            ]
        })
        .collect();
    rows.extend(list.arrays.iter().map(|array| array_row(array, now_us)));
    rows.sort_by_key(|row| std::cmp::Reverse(number(&row[0])));
    for row in &mut rows {
        row[1] = short_name(&row[1], paint);
    }
    let mut columns = vec![
        ("run", 0),
        ("name", 2),
        ("state", 1),
        ("pool", 8),
        ("priority", 9),
        ("user", 6),
        ("tags", 10),
        ("devices", 4),
        ("duration", 3),
        ("cost", 7),
        ("submitted", 5),
    ];
    // Hide the pool column if all runs share a pool, and the priority column if all have the default.
    let all_are = |index: usize, value: &str| rows.iter().all(|row| row[index] == value);
    let hidden = [
        ("pool", all_are(3, &rows[0][3])),
        ("priority", all_are(4, "")),
    ];
    for (column, _) in hidden.into_iter().filter(|(_, is_hidden)| *is_hidden) {
        if let Some(index) = columns.iter().position(|(known, _)| *known == column) {
            columns.remove(index);
            for row in &mut rows {
                row.remove(index);
            }
        }
    }
    let mut text = ranked_table(&columns, rows, paint);
    text.push_str(&never_started(list));
    if let Some(array) = list.arrays.first() {
        text.push_str(&format!(
            "to list the runs of an array: platform runs list --array {}\n",
            array.id
        ));
    }
    if let Some(next) = &list.next {
        text.push_str(&format!("older: platform runs list --before {next}\n"));
    }
    text
}

/// Lists runs that are on hold, have never started or wait for a host cluster, by reason. They may need the user's help.
fn never_started(list: &RunList) -> String {
    let mut reasons: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for run in &list.runs {
        let has_not_started = run.state == "queued"
            && run
                .attempts
                .last()
                .is_none_or(|attempt| attempt.state == "queued");
        if let Some(detail) = &run.detail
            && (has_not_started || (run.state == "held" && run.hold.is_some()))
        {
            reasons.entry(detail).or_default().push(&run.id);
        }
    }
    let lines = reasons.into_iter().map(|(detail, runs)| {
        let more = match runs.len() {
            1 => String::new(),
            count => format!(" and {} more", count - 1),
        };
        format!("{}{more}: {}\n", runs[0], plain(detail))
    });
    lines.collect()
}

/// Formats a run's name, with its index and parameters if it belongs to an array.
fn run_name(run: &RunView) -> String {
    let Some(element) = &run.element else {
        return plain(&run.spec.name);
    };
    let own = format!("{} [{}]", plain(&run.spec.name), element.index);
    format!("{own} {}", parameters(&element.parameters))
        .trim_end()
        .to_owned()
}

/// Renders `platform runs list --tracked`: the runs recorded with the SDK, on or off the platform.
pub fn tracked_list(list: &TrackedList, now_us: u64, paint: Paint) -> String {
    if list.runs.is_empty() {
        return "no tracked runs\n".to_owned();
    }
    let rows = list
        .runs
        .iter()
        .map(|run| {
            vec![
                run.run.clone(),
                plain(&run.name),
                // Leave the cell empty for the status `unknown`, which means that the run never used the SDK.
                Some(&run.status)
                    .filter(|status| *status != "unknown")
                    .cloned()
                    .unwrap_or_default(),
                plain(&run.user) + if run.private { " (private)" } else { "" },
                tags(&without_note(run)),
                ago(run.started_us, now_us),
            ]
        })
        .collect();
    ranked_table(
        &[
            ("run", 0),
            ("name", 2),
            ("state", 1),
            ("user", 4),
            ("tags", 5),
            ("started", 3),
        ],
        rows,
        paint,
    )
}

/// Returns whether a metric was logged by the user. The SDK's own metrics start with `system/`.
pub fn is_user_metric(key: &str) -> bool {
    !key.starts_with("system/") && !key.starts_with("system.")
}

/// Formats the latest values of up to `limit` user metrics on one line.
pub fn metrics_line(metrics: &BTreeMap<String, MetricLatest>, limit: usize) -> String {
    let own: Vec<(&String, &MetricLatest)> = metrics
        .iter()
        .filter(|(key, _)| is_user_metric(key))
        .collect();
    let mut parts: Vec<String> = own
        .iter()
        .take(limit)
        .map(|(key, latest)| format!("{}={}", plain(key), metric(latest.value)))
        .collect();
    if own.len() > limit {
        parts.push(format!("and {} more", own.len() - limit));
    }
    parts.join(" ")
}

/// Renders `platform runs show`.
pub fn run(
    run: Option<&RunView>,
    tracked: Option<&TrackedRun>,
    now_us: u64,
    paint: Paint,
) -> String {
    let mut text = String::new();
    if let Some(run) = run {
        text.push_str(&run_header(run, now_us, paint));
        for attempt in &run.attempts {
            text.push_str(&attempt_text(attempt, now_us));
            let resumed = tracked.and_then(|tracked| resumed(tracked, attempt.number));
            text.push_str(&indented(&resumed.unwrap_or_default()));
        }
    } else if let Some(tracked) = tracked {
        text.push_str(&pairs(&[
            ("run", tracked.run.clone()),
            ("name", plain(&tracked.name)),
            ("state", paint.state(&tracked.status)),
            ("user", plain(&tracked.user)),
            ("tags", tags(&without_note(tracked))),
            ("parent", tracked.parent.clone().unwrap_or_default()),
            ("started", utc_timestamp(tracked.started_us)),
            (
                "duration",
                tracked
                    .ended_us
                    .map(|end| duration(end.saturating_sub(tracked.started_us)))
                    .unwrap_or_default(),
            ),
        ]));
    }
    let details = pairs(&training::details(run, tracked, now_us));
    if !details.is_empty() {
        text.push_str(&format!("\n{details}"));
    }
    if let Some(tracked) = tracked {
        if let Some(note) = &tracked.note {
            text.push_str(&format!("\nnote\n{}", indented(&note_text(note))));
        }
        let mut own = without_note(tracked);
        own.retain(|key, _| {
            run.is_some_and(|run| {
                !run.spec.tags.contains_key(key) && !run.added_tags.contains_key(key)
            })
        });
        if !own.is_empty() {
            text.push_str(&format!("\nscript's tags  {}\n", tags(&own)));
        }
        let shows_error = run.and_then(|run| first_failure(run, tracked)).is_none();
        text.push_str(&tracked_text(tracked, shows_error, paint));
    }
    text
}

fn run_header(run: &RunView, now_us: u64, paint: Paint) -> String {
    let spec = &run.spec;
    let [data, volumes] = data_rows(spec);
    pairs(&[
        ("run", run.id.clone()),
        ("name", plain(&spec.name)),
        ("state", paint.state(&run.state)),
        (
            "reason",
            run.detail.as_deref().map(plain).unwrap_or_default(),
        ),
        (
            "exit code",
            run.exit_code
                .map(|code| code.to_string())
                .unwrap_or_default(),
        ),
        ("unsent", unsent(run)),
        ("idle", idle::idle(run)),
        ("idle exemption", idle::justification(run)),
        ("user", plain(&run.user)),
        ("tenant", plain(&run.tenant)),
        ("depends on", plain(&run.spec.after.join(", "))),
        (
            "array",
            run.element.as_ref().map(element).unwrap_or_default(),
        ),
        (
            "parameters",
            run.element
                .as_ref()
                .map(|element| parameters(&element.parameters))
                .unwrap_or_default(),
        ),
        ("pool", pool::full(run)),
        (
            "priority",
            plain(&format_priority(
                spec.priority,
                spec.priority_class.as_deref(),
            )),
        ),
        ("tags", tags(&spec.tags)),
        ("added tags", tags(&run.added_tags)),
        (
            "model",
            spec.model.as_deref().map(plain).unwrap_or_default(),
        ),
        ("command", plain(&command_line(&spec.command))),
        (
            "image",
            spec.image.as_deref().map(plain).unwrap_or_default(),
        ),
        data,
        volumes,
        ("secrets", plain(&spec.secrets.join(", "))),
        (
            "devices",
            requested_devices(spec) + if run.simulated { " (simulated)" } else { "" },
        ),
        (
            "counts as",
            super::spec::counted_gpus(run.counted_gpu_milli),
        ),
        ("warning", super::spec::warnings(&run.warnings)),
        (
            "time limit",
            spec.time_limit_ms.map(duration_ms).unwrap_or_default(),
        ),
        (
            "total time limit",
            spec.total_time_limit_ms
                .map(duration_ms)
                .unwrap_or_default(),
        ),
        ("on disconnect", on_disconnect(spec)),
        ("submitted", utc_timestamp(run.submitted_us)),
        ("duration", run_duration(run, now_us)),
        ("GPU hours", gpu_hours(run.gpu_us)),
        ("cost", money(run.cost_micro, &run.currency)),
    ])
}

fn attempt_text(attempt: &AttemptView, now_us: u64) -> String {
    let elapsed = attempt
        .started_us
        .map(|start| duration(attempt.ended_us.unwrap_or(now_us).saturating_sub(start)));
    let end = attempt
        .end
        .as_deref()
        .map(|end| format!(": {}", plain(end)))
        .unwrap_or_default();
    let mut text = format!("\nattempt {}  {}{end}", attempt.number, attempt.state);
    if let Some(elapsed) = elapsed {
        text.push_str(&format!("  {elapsed}"));
    }
    if let Some(at_us) = attempt.checkpointed_us {
        let ago = duration(now_us.saturating_sub(at_us));
        text.push_str(&format!("  checkpoint {ago} ago"));
    }
    text.push('\n');
    for (rank, member) in attempt.members.iter().enumerate() {
        let devices: Vec<String> = member.devices.iter().map(grant).collect();
        let devices = if devices.is_empty() {
            "no device".to_owned()
        } else {
            devices.join(", ")
        };
        text.push_str(&format!(
            "  member {rank} on {}  {}  {devices}\n",
            plain(&member.node),
            member.state
        ));
        if let Some(enforcement) = &member.enforcement {
            text.push_str(&format!("    {}\n", plain(enforcement)));
        }
    }
    text
}

/// Describes a GPU, or a fraction of one, that is allocated to a run.
pub fn grant(grant: &GrantView) -> String {
    let part = if grant.share_milli == 1000 {
        String::new()
    } else {
        format!("{} of ", milli(u64::from(grant.share_milli)))
    };
    let simulated = if grant.simulated { " (simulated)" } else { "" };
    format!(
        "{part}{} #{}, {}{simulated}",
        plain(&grant.model),
        grant.index,
        memory(grant.memory_mib)
    )
}

fn tracked_text(tracked: &TrackedRun, shows_error: bool, paint: Paint) -> String {
    let mut text = String::new();
    if let Some(progress) = &tracked.progress {
        text.push_str(&format!(
            "\nprogress  {} of {}\n",
            progress.done, progress.total
        ));
    }
    if !tracked.params.is_empty() {
        let rows = tracked
            .params
            .iter()
            .map(|(key, value)| vec![plain(key), scalar(value)])
            .collect();
        text.push_str(&format!(
            "\n{}",
            ranked_table(&[("parameter", 0), ("value", 0)], rows, paint)
        ));
    }
    if !tracked.metrics.is_empty() {
        let rows = tracked
            .metrics
            .iter()
            .map(|(key, latest)| {
                vec![
                    plain(key),
                    metric(latest.value),
                    latest.step.to_string(),
                    latest.count.to_string(),
                ]
            })
            .collect();
        text.push_str(&format!(
            "\n{}",
            table(&["metric", "latest", "step", "points"], rows, paint)
        ));
    }
    for version in &tracked.models {
        text.push_str(&format!(
            "\nmodel  {} version {} ({})\n",
            plain(&version.name),
            version.version,
            plain(&version.framework)
        ));
    }
    if !tracked.artifacts.is_empty() {
        text.push_str(&format!("\n{}", artifacts(&tracked.artifacts, paint)));
    }
    // Callers can hide this error: in a distributed run, it may be just a timeout caused by another rank's failure.
    if let Some(error) = tracked.error.as_ref().filter(|_| shows_error) {
        let lines: Vec<String> = error.lines().map(plain).collect();
        text.push_str(&format!("\nerror\n{}", indented(&lines.join("\n"))));
    }
    text
}

fn scalar(value: &serde_json::Value) -> String {
    plain(
        &value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned),
    )
}

/// Renders a table of artifacts with their sizes and hashes.
pub fn artifacts(files: &[Artifact], paint: Paint) -> String {
    let rows = files
        .iter()
        .map(|file| {
            vec![
                plain(&file.path),
                bytes(file.size_bytes),
                file.sha256.chars().take(12).collect(),
            ]
        })
        .collect();
    table(&["file", "size", "sha256"], rows, paint)
}

/// Renders `platform runs explain`.
pub fn explanation(explanation: &Explanation, now_us: u64, paint: Paint) -> String {
    let mut text = format!(
        "{} {}: {}\n",
        explanation.run,
        paint.state(&explanation.state),
        plain(&explanation.summary)
    );
    for reason in &explanation.reasons {
        text.push_str(&format!("  {}\n", plain(reason)));
    }
    if let Some(estimate) = &explanation.outlook {
        text.push_str(&indented(&start_estimate(estimate, now_us)));
    } else if explanation.queue_ahead > 0 {
        text.push_str(&format!(
            "  {} ahead of this run in its pool\n",
            explanation.queue_ahead
        ));
    }
    if let Some(hint) = &explanation.hint {
        text.push_str(&format!("{} {}\n", paint.bold("hint:"), plain(hint)));
    }
    text
}

/// Renders `platform runs compare`, with one column per run.
pub fn comparison(
    compared: &[(Option<RunView>, Option<TrackedRun>)],
    now_us: u64,
    paint: Paint,
) -> String {
    let names: Vec<String> = compared
        .iter()
        .map(|(run, tracked)| {
            run.as_ref()
                .map(|run| run.id.clone())
                .or_else(|| tracked.as_ref().map(|t| t.run.clone()))
                .unwrap_or_default()
        })
        .collect();
    let mut heading = vec![""];
    heading.extend(names.iter().map(String::as_str));
    let mut rows: Vec<Vec<String>> = Vec::new();
    let mut add = |name: &str, cells: Vec<String>| {
        if cells.iter().any(|cell| !cell.is_empty()) {
            let mut row = vec![name.to_owned()];
            row.extend(cells);
            rows.push(row);
        }
    };
    let run_cells = |show: &dyn Fn(&RunView) -> String| -> Vec<String> {
        compared
            .iter()
            .map(|(run, _)| run.as_ref().map(show).unwrap_or_default())
            .collect()
    };
    let tracked_cells = |show: &dyn Fn(&TrackedRun) -> String| -> Vec<String> {
        compared
            .iter()
            .map(|(_, tracked)| tracked.as_ref().map(show).unwrap_or_default())
            .collect()
    };
    add(
        "name",
        compared
            .iter()
            .map(|(run, t)| {
                run.as_ref()
                    .map(|r| plain(&r.spec.name))
                    .or_else(|| t.as_ref().map(|t| plain(&t.name)))
                    .unwrap_or_default()
            })
            .collect(),
    );
    add("state", run_cells(&|run| state(run).to_owned()));
    add("devices", run_cells(&|run| requested_devices(&run.spec)));
    add("duration", run_cells(&|run| run_duration(run, now_us)));
    add(
        "cost",
        run_cells(&|run| money(run.cost_micro, &run.currency)),
    );
    let params: BTreeSet<&String> = compared
        .iter()
        .filter_map(|(_, t)| t.as_ref())
        .flat_map(|t| t.params.keys())
        .collect();
    for key in params {
        add(
            &plain(key),
            tracked_cells(&|t| t.params.get(key).map(scalar).unwrap_or_default()),
        );
    }
    let metrics: BTreeSet<&String> = compared
        .iter()
        .filter_map(|(_, t)| t.as_ref())
        .flat_map(|t| t.metrics.keys())
        .collect();
    for key in metrics.into_iter().filter(|key| is_user_metric(key)) {
        add(
            &plain(key),
            tracked_cells(&|t| {
                t.metrics
                    .get(key)
                    .map(|latest| metric(latest.value))
                    .unwrap_or_default()
            }),
        );
    }
    side_by_side(&heading, rows, paint)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn run_duration_does_not_grow_while_run_is_back_in_queue() {
        let mut run = crate::tests::fixtures::run();
        run.started_us = Some(60_000_000);
        run.ended_us = None;
        run.attempts[0].ended_us = Some(90_000_000);
        assert_eq!(run_duration(&run, 900_000_000), duration(30_000_000));
        run.attempts[0].ended_us = None;
        assert_eq!(run_duration(&run, 900_000_000), duration(840_000_000));
    }
}
