//! Renders pools, and the jobs of pools on a host cluster.

use crate::runs::spec::simulated_label;
use cli_output::Paint;
use cli_output::amounts::{memory, milli};
use cli_output::tables::{pairs, plain, ranked_table};
use platform_proto::http::{JobPhase, JobState, JobView, NodeSize, PoolView, ProvisionedPoolView};
use platform_spec::duration_ms;

/// Renders `platform pools list`.
pub fn pools(pools: &[PoolView], paint: Paint) -> String {
    let rows = pools
        .iter()
        .map(|pool| {
            let devices: Vec<String> = pool
                .devices
                .iter()
                .map(|(model, count)| format!("{count}x{}", plain(model)))
                .collect();
            vec![
                plain(&pool.name),
                match &pool.provisioning {
                    Some(view) => format!("{} of {}", pool.nodes, view.settings.max_nodes),
                    None => pool.nodes.to_string(),
                },
                if devices.is_empty() {
                    "none".to_owned()
                } else {
                    devices.join(" ")
                },
                format!("{} of {}", milli(pool.used_milli), milli(pool.gpu_milli)),
                pool.waiting.to_string(),
                match pool.age_bound_ms {
                    Some(bound_ms) => {
                        format!("{}, {} at most", plain(&pool.order), duration_ms(bound_ms))
                    }
                    None => plain(&pool.order),
                },
                note(pool),
                plain(&pool.description),
            ]
        })
        .collect();
    ranked_table(
        &[
            ("pool", 0),
            ("nodes", 4),
            ("devices", 2),
            ("GPUs used", 1),
            ("waiting", 3),
            ("order", 6),
            ("note", 5),
            ("description", 7),
        ],
        rows,
        paint,
    )
}

fn note(pool: &PoolView) -> String {
    let simulated = simulated_label(pool.simulated);
    let limit = pool
        .max_time_limit_ms
        .map(|max_ms| format!("max time limit {}", duration_ms(max_ms)));

    let mut parts = Vec::new();
    if let Some(view) = &pool.provisioning {
        let problem = match (view.connected, &view.error) {
            (false, _) => "no provisioner",
            (true, Some(_)) => "provisioner failing",
            (true, None) => "",
        };
        parts.extend([view.settings.host.as_str(), problem]);
    }
    parts.push(simulated);
    parts.extend(limit.as_deref());
    parts.retain(|part| !part.is_empty());
    parts.join(", ")
}

/// Renders `platform pools show`, `create` and `set`.
pub fn pool(pool: &PoolView, paint: Paint) -> String {
    let mut sections = vec![pools(std::slice::from_ref(pool), paint)];
    if let Some(view) = &pool.provisioning {
        sections.push(settings(view));
        if !view.jobs.is_empty() {
            sections.push(jobs(&view.jobs, paint));
        }
    }
    sections.join("\n")
}

fn settings(view: &ProvisionedPoolView) -> String {
    let (settings, shape) = (&view.settings, view.settings.shape);
    let gpus = match shape.gpus {
        0 => "no GPUs".to_owned(),
        count => format!("{count}x{}", plain(&settings.gpu_model)),
    };
    let amount = |of: fn(NodeSize) -> u64, format: fn(u64) -> String, flag: &str| {
        if of(shape) != of(NodeSize::UNKNOWN) {
            return format(of(shape));
        }
        let unit = if shape.gpus > 0 { "GPU" } else { "node" };
        format!(
            "not set; a run without {flag} gets {} per {unit}",
            format(of(NodeSize::DEFAULT))
        )
    };
    let connection = if view.connected {
        "connected"
    } else {
        "not connected"
    };
    let last_seen = view
        .report_age_ms
        .map(|ms| format!(", last seen {} ago", duration_ms(ms)));
    pairs(&[
        ("host", settings.host.as_str().to_owned()),
        ("shape", gpus),
        ("node CPUs", amount(|size| size.cpu_milli, milli, "--cpus")),
        (
            "node memory",
            amount(|size| size.memory_mib, memory, "--memory"),
        ),
        ("idle timeout", duration_ms(settings.idle_timeout_ms)),
        (
            "provisioner",
            format!("{connection}{}", last_seen.unwrap_or_default()),
        ),
        ("error", plain(view.error.as_deref().unwrap_or_default())),
    ])
}

fn jobs(jobs: &[JobView], paint: Paint) -> String {
    let row = |JobView { job, status, runs }: &JobView| {
        let status = status.as_ref();
        let state = match (job.phase, status.map(|status| status.state)) {
            (_, Some(JobState::Ended)) => "ended",
            (_, Some(JobState::Failed)) => "failed",
            (JobPhase::Released, _) => "stopping",
            (JobPhase::Requested, _) => "requested",
            (JobPhase::Claimed, Some(JobState::Running)) => "starting",
            (JobPhase::Claimed, _) => "queued",
            (JobPhase::Connected, _) if runs.is_empty() => "idle",
            (JobPhase::Connected, _) => "running",
        };
        vec![
            plain(&job.name),
            plain(
                status
                    .and_then(|status| status.host_id.as_deref())
                    .unwrap_or_default(),
            ),
            state.to_owned(),
            plain(&job.tenant),
            plain(&runs.join(" ")),
            job.nodes.to_string(),
            (job.nodes * job.size.gpus).to_string(),
            plain(
                status
                    .and_then(|status| status.reason.as_deref())
                    .unwrap_or_default(),
            ),
        ]
    };
    let heading = [
        ("job", 0),
        ("host id", 7),
        ("state", 1),
        ("tenant", 4),
        ("runs", 2),
        ("nodes", 6),
        ("GPUs", 5),
        ("reason", 3),
    ];
    ranked_table(&heading, jobs.iter().map(row).collect(), paint)
}
