//! Says in the log how much memory a model was tried with, so that its replicas reserve what they need.
//!
//! The run that tries a model records it as a metric. Where the tracking store does not have it in time, replicas start
//! with the default.

use crate::leader::context::{Leader, every};
use coordinator_core::commands::{self, Command};
use coordinator_tracking::Tracking;
use platform_spec::{ModelName, RunId};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const LOOK_EVERY: Duration = Duration::from_millis(250);
/// What a run has recorded comes within a second or two of its end.
const KNOWN_WITHIN: Duration = Duration::from_secs(10);
/// As `server/check.py` of the SDK names it.
const MEMORY: &str = "memory_mib";

pub async fn run(leader: &Leader) {
    let mut since: BTreeMap<RunId, Instant> = BTreeMap::new();
    let mut ticks = every(LOOK_EVERY);
    loop {
        ticks.tick().await;
        let unmeasured: Vec<(ModelName, u64, RunId)> = leader.read(|state| {
            let unmeasured = state.unmeasured();
            unmeasured
                .map(|(model, version, run)| (model.clone(), version, run))
                .collect()
        });
        since.retain(|run, _| unmeasured.iter().any(|(_, _, other)| other == run));
        for (model, version, run) in unmeasured {
            let began = *since.entry(run).or_insert_with(Instant::now);
            let measured = measured_mib(&leader.tracking, run).await;
            if measured.is_none() && began.elapsed() < KNOWN_WITHIN {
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
    let (metrics, _) = tokio::time::timeout(LOOK_EVERY, read).await.ok()?.ok()?;
    let value = metrics.get(MEMORY)?.point.value;
    // What is no number becomes 0: not measured.
    Some(value.ceil() as u64)
}
