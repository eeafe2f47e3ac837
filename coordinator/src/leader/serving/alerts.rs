//! Records input drift and accuracy drops of production models in the Raft log, and thus in the audit log.
//!
//! Replicas report both as run metrics. While the tracking store is down, only these alerts are delayed.

use crate::leader::context::{Leader, every};
use coordinator_core::commands::{Command, NoteAccuracy, NoteDrift};
use coordinator_core::deployments::ReleasePhase;
use coordinator_core::state::State;
use coordinator_scheduler::monitors::accuracy::{self, AccuracySample};
use coordinator_tracking::Tracking;
use platform_spec::{HEALTH_LEVEL, ModelName, PIPELINES_LEVEL, RunId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How often to read replica metrics. Replicas compute drift about every minute, and accuracy when labels arrive.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Prefix of the drift metrics. These metric names must match `drift_monitor.py` and `labels.py` in the SDK.
const PSI_PREFIX: &str = "drift/psi/";
const LIVE_ACCURACY: &str = "live/accuracy";
const LIVE_ROWS: &str = "live/rows";
/// Population stability index above which a column has drifted: N. Siddiqi, Credit Risk Scorecards (2006).
const PSI_THRESHOLD: f64 = 0.25;

/// The newest value of each metric of one replica.
type Metrics = BTreeMap<String, f64>;

/// A production release and its current alert state.
struct MonitoredRelease {
    model: ModelName,
    version: u64,
    runs: Vec<RunId>,
    drifted: BTreeSet<String>,
    accuracy_dropped: bool,
    /// Baseline for detecting an accuracy drop. `None` until every coordinator supports accuracy alerts.
    expected_accuracy: Option<f64>,
}

pub async fn run(leader: &Leader) {
    let mut ticks = every(POLL_INTERVAL);
    loop {
        ticks.tick().await;
        for release in leader.read(monitored_releases) {
            let Some(replicas) = latest_metrics(&leader.tracking, &release.runs).await else {
                continue;
            };
            for command in [release.drift(&replicas), release.accuracy(&replicas)]
                .into_iter()
                .flatten()
            {
                leader.propose(command).await;
            }
        }
    }
}

fn monitored_releases(state: &State) -> Vec<MonitoredRelease> {
    let mut releases = Vec::new();
    if !state.cluster().supports(HEALTH_LEVEL) {
        return releases;
    }
    let min_accuracy = state.policy().serving.least_accuracy;
    for deployment in state.deployments().values() {
        for (version, release) in &deployment.releases {
            if release.phase == ReleasePhase::Serving {
                let expected =
                    accuracy::expected(release.spec.request.score.as_ref(), min_accuracy);
                releases.push(MonitoredRelease {
                    model: deployment.model.clone(),
                    version: *version,
                    runs: release.runs.iter().copied().collect(),
                    drifted: release.drifted.clone(),
                    accuracy_dropped: release.fallen.is_some(),
                    expected_accuracy: state
                        .cluster()
                        .supports(PIPELINES_LEVEL)
                        .then_some(expected),
                });
            }
        }
    }
    releases
}

/// Returns the newest metric values of each replica in `runs`, or `None` if the tracking store is unavailable.
async fn latest_metrics(tracking: &Tracking, runs: &[RunId]) -> Option<Vec<Metrics>> {
    let mut replicas = Vec::new();
    for run in runs {
        let (metrics, _) = tracking.latest(&run.to_string()).await.ok()?;
        let values = metrics
            .into_iter()
            .map(|(key, latest)| (key, latest.point.value));
        replicas.push(values.collect());
    }
    Some(replicas)
}

impl MonitoredRelease {
    /// Returns a command that records which input columns have drifted, or `None` if that has not changed.
    fn drift(&self, replicas: &[Metrics]) -> Option<Command> {
        let metrics = replicas.iter().flatten();
        let mut indexes = metrics
            .filter_map(|(key, value)| Some((key.strip_prefix(PSI_PREFIX)?, *value)))
            .peekable();
        // Return early if no replica has reported drift metrics yet.
        indexes.peek()?;
        let drifted = indexes.filter(|(_, index)| *index > PSI_THRESHOLD);
        let columns: BTreeSet<String> = drifted.map(|(column, _)| column.to_owned()).collect();
        let (model, version) = (self.model.clone(), self.version);
        (columns != self.drifted).then_some(Command::NoteDrift(NoteDrift {
            model,
            version,
            columns,
        }))
    }

    /// Returns a command that records an accuracy drop or a recovery from one, or `None` if neither happened.
    fn accuracy(&self, replicas: &[Metrics]) -> Option<Command> {
        let measured = replicas.iter().filter_map(|metrics| {
            Some(AccuracySample {
                accuracy: *metrics.get(LIVE_ACCURACY)?,
                rows: *metrics.get(LIVE_ROWS)?,
            })
        });
        let fallen = accuracy::evaluate(&measured.collect::<Vec<_>>(), self.expected_accuracy?)?;
        let (model, version) = (self.model.clone(), self.version);
        (fallen.is_some() != self.accuracy_dropped).then_some(Command::NoteAccuracy(NoteAccuracy {
            model,
            version,
            fallen,
        }))
    }
}
