//! Judges releases that are on trial by the traffic that gateways tell of, and says so in the log.
//!
//! Whether enough was seen, and what it means, is decided in the core; this only compares what was answered
//! since each release has had its part of the requests.

use crate::leader::context::{Leader, every};
use coordinator_core::commands::{self, Command};
use coordinator_core::deployments::ReleasePhase;
use coordinator_core::state::State;
use coordinator_scheduler::monitors::canary::{Answered, judge, judge_by_time};
use platform_spec::ModelName;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Gateways tell every second.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// A release with a part of the traffic, and whom it is compared with.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Trial {
    model: ModelName,
    version: u64,
    rival: u64,
    canary_percent: u32,
    since_us: u64,
}

pub async fn run(leader: &Leader) {
    let mut begun: BTreeMap<Trial, (Instant, Answered, Answered)> = BTreeMap::new();
    let mut ticks = every(LOOK_EVERY);
    loop {
        ticks.tick().await;
        let trials = leader.read(trials);
        begun.retain(|trial, _| trials.contains(trial));
        for trial in trials {
            let seen = (
                leader.traffic.answered(&trial.model, trial.version),
                leader.traffic.answered(&trial.model, trial.rival),
            );
            let Some((began, canary, rival)) = begun.get(&trial) else {
                begun.insert(trial, (Instant::now(), seen.0, seen.1));
                continue;
            };
            let (canary, rival) = (seen.0.since(canary), seen.1.since(rival));
            let judged = judge(&canary, &rival).or_else(|| {
                judge_by_time(
                    &canary,
                    &rival,
                    began.elapsed().as_secs(),
                    !leader.traffic.is_cut_off(),
                )
            });
            let Some(judged) = judged else {
                continue;
            };
            let command = Command::JudgeCanary(commands::JudgeCanary {
                model: trial.model.clone(),
                version: trial.version,
                canary_percent: trial.canary_percent,
                is_good: judged.is_good,
                seen: judged.seen,
            });
            leader.propose(command).await;
        }
    }
}

fn trials(state: &State) -> Vec<Trial> {
    let mut trials = Vec::new();
    for deployment in state.deployments().values() {
        for (version, release) in &deployment.releases {
            if let Some(rival) = deployment.production
                && release.phase == ReleasePhase::Promoting
                && !release.is_paused
            {
                trials.push(Trial {
                    model: deployment.model.clone(),
                    version: *version,
                    rival,
                    canary_percent: release.canary_percent,
                    since_us: release.since_us(),
                });
            }
        }
    }
    trials
}
