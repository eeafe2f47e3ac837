//! Renders deployments, release progress and approvals.

use crate::runs::spec::command_line;
use cli_output::Paint;
use cli_output::amounts::{ago, memory, metric, milli, utc_timestamp};
use cli_output::tables::{pairs, plain, ranked_table, table};
use platform_proto::http::{
    ApprovalList, ApprovalView, DeploymentList, DeploymentView, MetricLatest, ModelView,
    ReleaseView, TrafficHistory,
};
use platform_spec::services::Health;
use platform_spec::{duration, format_bytes};
use std::collections::BTreeMap;

const TITLE_WIDTH: usize = 24;

/// One stage of a release, as `platform deploy` shows it.
#[derive(Debug, Clone, PartialEq)]
pub struct Stage {
    pub title: &'static str,
    pub elapsed_us: u64,
    /// Median duration of this stage in microseconds, and the number of past durations that the median is based on.
    pub typical: Option<(u64, u32)>,
    pub is_finished: bool,
    /// The stage's result, or what it is currently doing.
    pub message: String,
}

/// Renders `platform deployments list`.
pub fn deployments(list: &DeploymentList, paint: Paint) -> String {
    if list.deployments.is_empty() {
        return "no deployments; create one with `platform deploy NAME`\n".to_owned();
    }
    let rows = list
        .deployments
        .iter()
        .map(|deployment| {
            let served = deployment
                .releases
                .iter()
                .find(|release| Some(release.version) == deployment.production)
                .or_else(|| deployment.releases.first());
            let version = |version: u64| format!("v{version}");
            vec![
                plain(&deployment.model),
                deployment.production.map(version).unwrap_or_default(),
                served
                    .map(|release| state(deployment, release))
                    .unwrap_or_default(),
                served.map(replicas).unwrap_or_default(),
                plain(&deployment.tenant),
                deployment.url.as_deref().map(plain).unwrap_or_default(),
            ]
        })
        .collect();
    let heading = [
        ("model", 0),
        ("production", 2),
        ("state", 1),
        ("replicas", 3),
        ("tenant", 5),
        ("url", 4),
    ];
    let mut text = ranked_table(&heading, rows, paint);

    for deployment in &list.deployments {
        if let Some(outage) = outage(deployment) {
            text.push_str(&format!("{} is {outage}\n", plain(&deployment.model)));
        }
    }
    text
}

/// Returns a release's state, or production's health if it lacks replicas.
fn state(deployment: &DeploymentView, release: &ReleaseView) -> String {
    match deployment.health {
        Some(health)
            if health != Health::Healthy && deployment.production == Some(release.version) =>
        {
            health.as_str().to_owned()
        }
        _ => release.state.clone(),
    }
}

/// Returns `degraded` or `down` with its cause, or `None` for a healthy deployment.
fn outage(deployment: &DeploymentView) -> Option<String> {
    let health = deployment
        .health
        .filter(|health| *health != Health::Healthy)?;
    let cause = deployment
        .health_cause
        .as_deref()
        .unwrap_or("cause unknown");
    Some(format!("{}: {}", health.as_str(), plain(cause)))
}

/// Renders `platform deployments traffic`.
pub fn traffic(history: &TrafficHistory, paint: Paint) -> String {
    if history.minutes.is_empty() {
        return "no requests in this period; traffic is reported at the end of each minute\n"
            .to_owned();
    }
    let rows = history.minutes.iter().map(|minute| {
        vec![
            utc_timestamp(minute.from_us),
            format!("v{}", minute.version),
            minute.requests.to_string(),
            minute.errors.to_string(),
            format!("{:.1} ms", minute.p50_ms),
            format!("{:.1} ms", minute.p99_ms),
        ]
    });
    let heading = ["from", "version", "requests", "errors", "p50", "p99"];
    table(&heading, rows.collect(), paint)
}

fn replicas(release: &ReleaseView) -> String {
    format!("{}/{}", release.ready, release.replicas)
}

/// Renders `platform deployments show`.
pub fn deployment(deployment: &DeploymentView, now_us: u64, paint: Paint) -> String {
    let mut summary = vec![
        ("model", plain(&deployment.model)),
        ("tenant", plain(&deployment.tenant)),
        (
            "production",
            deployment
                .production
                .map_or_else(|| "none".to_owned(), |version| format!("v{version}")),
        ),
        (
            "url",
            deployment.url.as_deref().map(plain).unwrap_or_default(),
        ),
    ];
    summary.extend(
        deployment
            .access
            .as_ref()
            .map(|access| ("access", access.to_string())),
    );
    summary.extend(outage(deployment).map(|outage| ("health", outage)));
    summary.extend(
        deployment
            .unhealthy_since_us
            .map(|since_us| ("since", ago(since_us, now_us))),
    );
    let mut text = pairs(&summary);

    let rows = deployment
        .releases
        .iter()
        .map(|release| {
            vec![
                format!("v{}", release.version),
                state(deployment, release),
                replicas(release),
                format!("{} %", release.weight_percent),
                replica_resources(release),
                plain(&release.user),
                match release.requested_us {
                    0 => String::new(),
                    at_us => ago(at_us, now_us),
                },
                release.runs.join(" "),
            ]
        })
        .collect();
    let heading = [
        ("release", 0),
        ("state", 1),
        ("replicas", 2),
        ("requests", 3),
        ("per replica", 5),
        ("by", 6),
        ("since", 4),
        ("runs", 7),
    ];
    text.push('\n');
    text.push_str(&ranked_table(&heading, rows, paint));
    for release in &deployment.releases {
        text.push_str(&notes(release));
    }
    text
}

fn replica_resources(release: &ReleaseView) -> String {
    let mut parts = Vec::new();
    parts.extend(
        release
            .gpus
            .filter(|gpus| *gpus > 0)
            .map(|gpus| format!("{gpus} GPU")),
    );
    let run = release.service.as_ref().map(|service| &service.run);
    parts.extend(
        run.and_then(|run| run.gpu_share_milli)
            .map(|share| format!("{} GPU", milli(share.into()))),
    );
    parts.extend(release.cpu_milli.map(|cpu| format!("{} CPU", milli(cpu))));
    parts.extend(release.memory_mib.map(memory));
    parts.join(" ")
}

/// Lists what a service runs and may read, and how gateways treat the release. Omits what is not set.
fn settings(release: &ReleaseView) -> Vec<(&'static str, String)> {
    let mut rows = Vec::new();
    if let Some(service) = &release.service {
        let run = &service.run;
        let data = run
            .launch
            .data
            .iter()
            .map(|(name, input)| format!("{name}={}", input.source));
        rows.extend([
            ("command", command_line(&run.command)),
            ("secrets", run.secrets.join(", ")),
            ("data", data.collect::<Vec<_>>().join(", ")),
            ("volumes", run.launch.volumes.join(", ")),
        ]);
    }
    rows.extend(
        release
            .timeout_ms
            .map(|ms| ("request timeout", duration(ms.saturating_mul(1000)))),
    );
    rows.extend(release.unhealthy_timeout_ms.map(|ms| match ms {
        0 => ("unhealthy timeout", "off".to_owned()),
        ms => ("unhealthy timeout", duration(ms.saturating_mul(1000))),
    }));
    rows.extend(
        release
            .max_body_bytes
            .map(|bytes| ("maximum body", format_bytes(bytes))),
    );
    rows.extend(
        release
            .access
            .as_ref()
            .map(|access| ("access", access.to_string())),
    );
    rows.push(("CORS origins", release.cors_origins.join(", ")));
    rows.retain(|(_, value)| !value.is_empty());
    rows.into_iter()
        .map(|(name, value)| (name, plain(&value)))
        .collect()
}

/// Renders the release details that are too long for a table column.
fn notes(release: &ReleaseView) -> String {
    let version = release.version;
    let mut text = String::new();
    let mut note = |message: String| text.push_str(&format!("v{version}: {message}\n"));
    if let Some(detail) = &release.detail {
        note(plain(detail));
    }
    if release.shadow_percent > 0 {
        note(format!(
            "receives {} % of production requests as shadow traffic; compare with: platform deployments \
             traffic NAME",
            release.shadow_percent
        ));
    }
    if !release.drifted.is_empty() {
        note(format!(
            "{} drifted from the training data; see details with: platform deployments drift NAME",
            plain(&release.drifted.join(", "))
        ));
    }
    if !matches!(release.state.as_str(), "retired" | "failed") {
        for (name, value) in settings(release) {
            note(format!("{name}: {value}"));
        }
    }
    if let Some(image) = &release.image {
        note(format!("in containers, with image {}", plain(image)));
    }
    for change in &release.overrides {
        note(format!(
            "{}: {} instead of {}",
            plain(&change.key),
            plain(&change.after),
            plain(&change.before)
        ));
    }
    if let Some(reason) = &release.reason {
        note(format!("reason: {}", plain(reason)));
    }
    if release.paused {
        note("paused; continue with `platform deployments resume`".to_owned());
    }
    text
}

/// Renders `platform deployments history`.
pub fn release_history(deployment: &DeploymentView, paint: Paint) -> String {
    let mut steps: Vec<((u64, usize), Vec<String>)> = Vec::new();
    for release in &deployment.releases {
        for (at, step) in release.steps.iter().enumerate() {
            let next = release.steps.get(at + 1);
            let state = match step.canary_percent {
                Some(percent) => format!("{} {percent} %", step.state),
                None => step.state.clone(),
            };
            let elapsed = next.map(|next| duration(next.at_us.saturating_sub(step.at_us)));
            let message = release.detail.as_deref().filter(|_| step.state == "failed");
            let row = vec![
                utc_timestamp(step.at_us),
                format!("v{}", release.version),
                state,
                elapsed.unwrap_or_default(),
                plain(&release.user),
                message.map(plain).unwrap_or_default(),
            ];
            // Include the index in the sort key, to order steps that have the same timestamp.
            steps.push(((step.at_us, at), row));
        }
    }
    steps.sort_by_key(|(moment, _)| std::cmp::Reverse(*moment));
    let rows = steps.into_iter().map(|(_, row)| row).collect();
    ranked_table(
        &[
            ("when", 0),
            ("release", 1),
            ("state", 2),
            ("duration", 5),
            ("by", 4),
            ("reason", 3),
        ],
        rows,
        paint,
    )
}

/// Formats a model version's framework and package versions. Returns `None` if the version is not registered.
pub fn model_kind(model: &ModelView, version: u64) -> Option<String> {
    let found = model.versions.iter().find(|one| one.version == version)?;
    let versions: Vec<String> = found.manifest["versions"]
        .as_object()
        .into_iter()
        .flatten()
        .filter_map(|(package, version)| {
            Some(format!("{} {}", plain(package), plain(version.as_str()?)))
        })
        .take(3)
        .collect();
    let recorded = match versions.as_slice() {
        [] => String::new(),
        versions => format!("   (recorded at save: {})", versions.join(", ")),
    };
    Some(format!(
        "{:TITLE_WIDTH$} {}{recorded}\n",
        "Model type",
        plain(&found.framework)
    ))
}

/// Returns the stages that a release has entered so far, in order.
pub fn stages(
    release: &ReleaseView,
    measured: &BTreeMap<String, MetricLatest>,
    now_us: u64,
) -> Vec<Stage> {
    let entered = |states: &[&str]| {
        let step = release
            .steps
            .iter()
            .find(|step| states.contains(&step.state.as_str()));
        step.map(|step| step.at_us)
    };
    let ended = entered(&["failed", "retiring", "retired"]);
    let starting = entered(&["starting"]);
    let staged = entered(&["staged"]);
    let mut stages = Vec::new();
    let mut add =
        |title, from: Option<u64>, to: Option<u64>, typical: Option<&str>, message: String| {
            let Some(from_us) = from else { return };
            let to = to.or(ended);
            stages.push(Stage {
                title,
                elapsed_us: to.unwrap_or(now_us).saturating_sub(from_us),
                typical: typical.and_then(|state| typical_duration(release, state)),
                is_finished: to.is_some(),
                message,
            });
        };
    let activity = |state: &str| match &release.detail {
        Some(detail) if release.state == state => plain(detail),
        _ => String::new(),
    };
    let validating = entered(&["validating"]);
    let built = release.validation_started_us;
    let built_at = validating.and(built.or(starting));
    add(
        "Building environment",
        validating,
        built_at,
        None,
        match built_at {
            None => activity("validating"),
            Some(_) => String::new(),
        },
    );
    add(
        "Running validation",
        validating.and(built),
        starting,
        Some("validating"),
        if starting.is_some() {
            validation_summary(release, measured)
        } else {
            String::new()
        },
    );
    let ready = format!("{} of {} replicas ready", release.ready, release.replicas);
    add(
        "Deploying to staging",
        starting,
        staged,
        Some("starting"),
        match activity("starting") {
            activity if activity.is_empty() || staged.is_some() => ready,
            activity => format!("{ready} · {activity}"),
        },
    );
    let weights: Vec<String> = release
        .steps
        .iter()
        .filter_map(|step| Some(format!("{} %", step.canary_percent?)))
        .collect();
    let serving = entered(&["serving"]);
    if release.goal == "production" {
        let skips_canary = weights.is_empty();
        let mut all = weights;
        all.extend(serving.map(|_| "100 %".to_owned()));
        // A rolling update has its own step of 100 %.
        all.dedup();
        add(
            "Promoting to production",
            staged,
            serving,
            None,
            match all.len() {
                0 => activity("staged"),
                _ if skips_canary => "all requests at once".to_owned(),
                _ => format!(
                    "{} {}{}",
                    if all[0] == "100 %" {
                        "without a canary to"
                    } else {
                        "canary"
                    },
                    all.join(" → "),
                    match activity("promoting") {
                        activity if activity.is_empty() => activity,
                        activity => format!(" · {activity}"),
                    }
                ),
            },
        );
    }
    stages
}

fn typical_duration(release: &ReleaseView, state: &str) -> Option<(u64, u32)> {
    let typical = release.usual.iter().find(|one| one.state == state)?;
    Some((typical.median_ms * 1000, typical.count))
}

fn validation_summary(release: &ReleaseView, measured: &BTreeMap<String, MetricLatest>) -> String {
    let value = |key: &str| measured.get(key).map(|latest| latest.value);
    let mut parts = Vec::new();
    if let Some(found) = release.metric.value {
        let needed = &release.metric.needed;
        let required = needed.split(['<', '>']).next();
        let other = release.metric.measured.as_deref();
        let other = other.filter(|name| required != Some(name));
        let name = other.map_or_else(String::new, |name| format!("{} ", plain(name)));
        parts.push(format!("{} ({name}{})", plain(needed), metric(found)));
    }
    if let Some(latency_ms) = value("latency_p99_ms") {
        parts.push(format!("latency p99 {} ms", metric(latency_ms)));
    }
    if let (Some(passed), Some(total)) = (value("tests_passed"), value("tests_total"))
        && total > 0.0
    {
        parts.push(format!("{} of {} tests", metric(passed), metric(total)));
    }
    parts.join(" · ")
}

pub fn stage_line(stage: &Stage) -> String {
    let seconds = stage.elapsed_us / 1_000_000;
    let typical = match stage.typical.filter(|_| !stage.is_finished) {
        Some((median_us, count)) => {
            let seconds = median_us / 1_000_000;
            format!(
                "   (median of the last {count}: {}:{:02})",
                seconds / 60,
                seconds % 60
            )
        }
        None => String::new(),
    };
    let message = match stage.message.as_str() {
        "" => String::new(),
        message => format!("   {message}"),
    };
    let line = format!(
        "{:TITLE_WIDTH$} {}:{:02}{typical}{message}",
        stage.title,
        seconds / 60,
        seconds % 60
    );
    format!("{}\n", line.trim_end())
}

/// Renders the final message of `platform deploy`.
pub fn deployed(deployment: &DeploymentView, release: &ReleaseView, paint: Paint) -> String {
    let name = plain(&deployment.model);
    let version = release.version;
    let Some(url) = &release.url else {
        return format!(
            "{name} v{version} is {}; no gateway has registered yet: platform deployments show {name}\n",
            release.state
        );
    };
    if release.paused {
        return format!(
            "{name} v{version} is {} with {} % of the requests, and paused; continue with: platform deployments \
             resume {name}\n",
            release.state, release.weight_percent
        );
    }
    if let Some(service) = &release.service {
        let production_url = deployment
            .url
            .as_ref()
            .filter(|_| release.state == "serving");
        let url = plain(production_url.unwrap_or(url));
        let next = match production_url {
            None => format!("promote it with: platform deployments promote {name}"),
            Some(_) if service.routing.llm.is_some() => {
                let gateway = url.strip_suffix(&format!("{name}/")).unwrap_or(&url);
                format!(
                    "OpenAI clients use the base URL {gateway}v1, the model {name} and a platform token as the API key"
                )
            }
            Some(_) => format!("call it with: curl -H \"Authorization: Bearer $TOKEN\" {url}"),
        };
        return format!("{} {url}\n{next}\n", paint.bold("✓ Deployed at:"));
    }
    let mut text = format!("{} {}\n", paint.bold("✓ Deployed at:"), plain(url));
    if release.state == "serving" {
        text.push_str(&format!("query it with: platform predict {name} ROWS\n"));
    } else {
        text.push_str(&format!(
            "query it with: platform predict {name} --version {version} ROWS; promote it with: platform \
             deployments promote {name}\n"
        ));
    }
    text
}

/// Renders `platform approvals list`.
pub fn approvals(list: &ApprovalList, now_us: u64, paint: Paint) -> String {
    if list.approvals.is_empty() {
        return "no approval requests\n".to_owned();
    }
    let rows = list
        .approvals
        .iter()
        .map(|one| {
            vec![
                format!("{}/v{}", plain(&one.model), one.version),
                one.state.clone(),
                plain(&one.user),
                plain(&one.needed_for.join("; ")),
                one.by.as_deref().map(plain).unwrap_or_default(),
                expires_in(one, now_us),
            ]
        })
        .collect();
    let heading = [
        "release",
        "state",
        "requested by",
        "needed for",
        "decided by",
        "expires in",
    ];
    table(&heading, rows, paint)
}

fn expires_in(approval: &ApprovalView, now_us: u64) -> String {
    match approval.state.as_str() {
        "awaited" => duration(approval.expires_us.saturating_sub(now_us)),
        _ => String::new(),
    }
}

/// Renders `platform approvals show`.
pub fn approval(approval: &ApprovalView, release: Option<&ReleaseView>, now_us: u64) -> String {
    let field = |read: fn(&ReleaseView) -> String| release.map(read).unwrap_or_default();
    let mut rows = vec![
        (
            "release",
            format!("{}/v{}", plain(&approval.model), approval.version),
        ),
        ("state", approval.state.clone()),
        ("requested by", plain(&approval.user)),
        ("needed for", plain(&approval.needed_for.join("\n"))),
        (
            "reason",
            field(|release| release.reason.as_deref().map(plain).unwrap_or_default()),
        ),
        ("target", field(|release| release.goal.clone())),
        ("replicas", field(|release| release.replicas.to_string())),
        ("per replica", field(replica_resources)),
        (
            "overrides",
            field(|release| {
                let overrides = release.overrides.iter();
                let lines = overrides.map(|one| {
                    format!(
                        "{}: {} → {}",
                        plain(&one.key),
                        plain(&one.before),
                        plain(&one.after)
                    )
                });
                lines.collect::<Vec<_>>().join("\n")
            }),
        ),
        (
            "decided by",
            approval.by.as_deref().map(plain).unwrap_or_default(),
        ),
        (
            "decision reason",
            approval.reason.as_deref().map(plain).unwrap_or_default(),
        ),
        ("expires in", expires_in(approval, now_us)),
    ];
    rows.extend(release.into_iter().flat_map(settings));
    if let Some(release) = release.filter(|release| !release.dropped.is_empty()) {
        rows.push(("drops", plain(&release.dropped.join(", "))));
    }
    if let Some(service) = release.and_then(|release| release.service.as_ref()) {
        let run = &service.run;
        let variables = run
            .environment
            .iter()
            .map(|(name, value)| plain(&format!("{name}={value}")));
        rows.extend([
            ("environment", variables.collect::<Vec<_>>().join("\n")),
            ("image", run.image.as_deref().map(plain).unwrap_or_default()),
            (
                "code SHA-256",
                run.source_sha256.as_deref().map(plain).unwrap_or_default(),
            ),
            (
                "git commit",
                run.launch
                    .git
                    .as_ref()
                    .map(|git| {
                        format!(
                            "{}{}",
                            plain(&git.commit),
                            if git.dirty {
                                " with uncommitted changes"
                            } else {
                                ""
                            }
                        )
                    })
                    .unwrap_or_default(),
            ),
        ]);
    }
    pairs(&rows)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn after_rolling_update() -> ReleaseView {
        let canary =
            |percent: u32| json!({"state": "promoting", "at_us": 2, "canary_percent": percent});
        serde_json::from_value(json!({
            "version": 2, "framework": "service", "state": "serving", "goal": "production", "settled": true,
            "weight_percent": 100, "paused": false, "shadow_percent": 0, "replicas": 2, "ready": 0, "runs": [],
            "user": "ana", "requested_us": 1, "metric": {"needed": ""}, "tags": {},
            "steps": [{"state": "staged", "at_us": 1}, canary(10), canary(50), canary(100), {"state": "serving", "at_us": 3}],
        }))
        .unwrap()
    }

    #[test]
    fn final_step_of_a_rolling_update_is_shown_once() {
        let stages = stages(&after_rolling_update(), &BTreeMap::new(), 4);
        assert_eq!(stages[0].message, "canary 10 % → 50 % → 100 %");
    }

    #[test]
    fn unhealthy_production_shows_its_health_and_cause() {
        let release = after_rolling_update();
        let mut view = DeploymentView {
            production: Some(2),
            health: Some(Health::Healthy),
            ..DeploymentView::default()
        };
        assert_eq!(state(&view, &release), "serving");
        assert_eq!(outage(&view), None);

        view.health = Some(Health::Down);
        view.health_cause = Some("run-7 is starting".to_owned());
        assert_eq!(state(&view, &release), "down");
        assert_eq!(outage(&view).unwrap(), "down: run-7 is starting");
    }
}
