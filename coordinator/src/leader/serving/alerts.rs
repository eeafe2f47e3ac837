//! Says in the log, and so in the audit, when the inputs of a model in production have drifted or its accuracy has fallen.
//!
//! Replicas measure both and record them as metrics of their runs. A look needs the tracking store; while that is down
//! nothing is said, and nothing else waits.

use crate::leader::context::{Leader, every};
use coordinator_core::commands::{Command, NoteAccuracy, NoteDrift};
use coordinator_core::deployments::ReleasePhase;
use coordinator_core::state::State;
use coordinator_scheduler::monitors::accuracy::{self, AccuracySample};
use coordinator_tracking::Tracking;
use platform_spec::{HEALTH_LEVEL, ModelName, PIPELINES_LEVEL, RunId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Replicas compare once a minute, the first time sooner, and labels whenever they come.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// As `drift_monitor.py` and `labels.py` of the SDK name their metrics.
const PSI_PREFIX: &str = "drift/psi/";
const LIVE_ACCURACY: &str = "live/accuracy";
const LIVE_ROWS: &str = "live/rows";
/// From there on a column has moved: N. Siddiqi, Credit Risk Scorecards (2006).
const PSI_THRESHOLD: f64 = 0.25;

/// The newest value of each metric of one replica.
type Metrics = BTreeMap<String, f64>;

/// A release in production, with what the log says of it.
struct MonitoredRelease {
    model: ModelName,
    version: u64,
    runs: Vec<RunId>,
    drifted: BTreeSet<String>,
    accuracy_dropped: bool,
    /// Absent until every coordinator knows alerts of accuracy.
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

/// `None`: the store does not answer.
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
    /// The command to propose if other columns have moved than the log says.
    fn drift(&self, replicas: &[Metrics]) -> Option<Command> {
        let metrics = replicas.iter().flatten();
        let mut indexes = metrics
            .filter_map(|(key, value)| Some((key.strip_prefix(PSI_PREFIX)?, *value)))
            .peekable();
        // No replica has compared anything yet.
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

    /// The command to propose if the accuracy has fallen or recovered.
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
