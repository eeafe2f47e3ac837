//! Records a model's memory use during validation, which sizes the reservations of its replicas.
//!
//! The validation run reports it as a metric. If the metric does not arrive in time, replicas use the default.

use crate::leader::context::{Leader, every};
use coordinator_core::commands::{self, Command};
use coordinator_tracking::Tracking;
use platform_spec::{ModelName, RunId};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long to wait for the memory metric after validation ends. It normally arrives within two seconds.
const METRIC_TIMEOUT: Duration = Duration::from_secs(10);
/// Metric in which a validation run reports the model's memory use. Must match `server/check.py` in the SDK.
const MEMORY_METRIC: &str = "memory_mib";

pub async fn run(leader: &Leader) {
    let mut waiting_since: BTreeMap<RunId, Instant> = BTreeMap::new();
    let mut ticks = every(POLL_INTERVAL);
    loop {
        ticks.tick().await;
        let unmeasured: Vec<(ModelName, u64, RunId)> = leader.read(|state| {
            let unmeasured = state.releases_awaiting_measurement();
            unmeasured
                .map(|(model, version, run)| (model.clone(), version, run))
                .collect()
        });
        waiting_since.retain(|run, _| unmeasured.iter().any(|(_, _, other)| other == run));
        for (model, version, run) in unmeasured {
            let started = *waiting_since.entry(run).or_insert_with(Instant::now);
            let measured = measured_mib(&leader.tracking, run).await;
            if measured.is_none() && started.elapsed() < METRIC_TIMEOUT {
                continue;
            }
            let command = Command::NoteMemory(commands::NoteMemory {
                model,
                version,
                memory_mib: measured.unwrap_or(0),
            });
            leader.propose(command).await;
        }
    }
}

async fn measured_mib(tracking: &Tracking, run: RunId) -> Option<u64> {
    let name = run.to_string();
    let read = tracking.latest(&name);
    let (metrics, _) = tokio::time::timeout(POLL_INTERVAL, read).await.ok()?.ok()?;
    let value = metrics.get(MEMORY_METRIC)?.point.value;
    // NaN casts to 0, which means not measured.
    Some(value.ceil() as u64)
}
