//! States what the replay of a trace assumes, so that its figures are not mistaken for those of another set-up.

use super::{Cluster, Mode, PoolSettings, Trace};
use platform_spec::{Pool, PoolName, PoolOrder, duration};

/// Returns the assumptions of a replay, in sentences for its report.
pub fn assumptions(trace: &Trace, cluster: &Cluster, settings: PoolSettings) -> Vec<String> {
    let mut lines = vec![order(settings)];
    if !settings.shares_time_across_tenants {
        lines.push(
            "The baseline policy moves no runs, and does not time-slice between tenants."
                .to_owned(),
        );
    }

    let unable = trace.runs.iter().filter(|run| !run.can_checkpoint).count();
    lines.push(if unable == 0 {
        "Every run can checkpoint. Change this with --no-checkpoint-share.".to_owned()
    } else {
        format!(
            "{unable} of {} runs cannot checkpoint. They are never time-sliced, and start over when preempted.",
            trace.runs.len()
        )
    });

    let sharing = match cluster.mode {
        Mode::Shared => "Tenants share one pool, and lend all of their idle quota.",
        Mode::Partition => "Each tenant uses only its own nodes.",
    };
    let rest = [
        "Resuming from a checkpoint costs the cluster's preempt_overhead. Lost work does not count as waiting.",
        sharing,
        "Runs need only GPUs, have no time limits, and start and stop at once. No node fails.",
    ];
    lines.extend(rest.map(str::to_owned));
    lines
}

fn order(settings: PoolSettings) -> String {
    let default = Pool::new(PoolName::default_pool());
    if settings.order == PoolOrder::Fifo {
        return "The order is fifo, which is a pool's default.".to_owned();
    }

    let age_bound_ms = settings.age_bound_ms.unwrap_or(default.age_bound_ms);
    format!(
        "The order is {}, with an age bound of {}. For a pool's default, give --order fifo.",
        settings.order.as_str(),
        duration(age_bound_ms.saturating_mul(1000))
    )
}
