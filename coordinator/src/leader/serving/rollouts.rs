//! Evaluates each canary on the requests since its traffic share last changed, and proposes the verdict to the log.

use crate::leader::context::{Leader, every};
use coordinator_core::commands::{self, Command};
use coordinator_core::deployments::{FINAL_STEP_PERCENT, ReleasePhase};
use coordinator_core::state::State;
use coordinator_scheduler::monitors::canary::{
    CanaryVerdict, MAX_DURATION_S, NO_TRAFFIC_TIMEOUT_S, RequestStats, evaluate, evaluate_idle,
    evaluate_llm, evaluate_timeout,
};
use coordinator_scheduler::monitors::client_errors::{ClientErrors, Cohort, Responses, StepState};
use coordinator_services::traffic::CohortTraffic;
use platform_spec::ModelName;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// How often canaries are evaluated. Shorter than the one-second interval at which gateways report traffic.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A canary at one traffic percentage, and the production version that it is compared with.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct CanaryStep {
    model: ModelName,
    version: u64,
    baseline: u64,
    canary_percent: u32,
    since_us: u64,
    is_service: bool,
    is_llm: bool,
}

/// What this leader has observed of a step.
struct Progress {
    started: Instant,
    /// Totals of the canary and of production at `started`.
    start_totals: [RequestStats; 2],
    user_requests: u64,
    idle_since: Instant,
    client_errors: ClientErrors,
}

impl Progress {
    fn record(&mut self, step: &CanaryStep, traffic: &CohortTraffic) {
        let is_compared = [step.version, step.baseline].contains(&traffic.version);
        if traffic.model != step.model.as_str() || !is_compared {
            return;
        }

        let cohort = Cohort {
            caller: traffic.cohort.caller,
            route: traffic.cohort.route,
            canary_percent: traffic.cohort.canary_percent,
        };
        let responses = Responses {
            accepted: traffic.accepted,
            rejected: traffic.rejected,
        };
        self.client_errors
            .record(cohort, traffic.version == step.version, responses);
    }

    fn state(&self) -> StepState {
        if self.started.elapsed().as_secs() >= MAX_DURATION_S {
            StepState::TimedOut
        } else if self.idle_since.elapsed().as_secs() >= NO_TRAFFIC_TIMEOUT_S {
            StepState::Idle
        } else {
            StepState::Active
        }
    }
}

pub async fn run(leader: &Leader) {
    let mut observed: BTreeMap<CanaryStep, Progress> = BTreeMap::new();
    let mut ticks = every(POLL_INTERVAL);
    loop {
        ticks.tick().await;
        let steps = leader.read(canary_steps);
        observed.retain(|step, _| steps.contains(step));
        let cohorts = leader.traffic.take_cohorts();
        for step in steps {
            let progress = observed.entry(step.clone()).or_insert_with(|| Progress {
                started: Instant::now(),
                start_totals: totals(leader, &step),
                user_requests: 0,
                idle_since: Instant::now(),
                client_errors: ClientErrors::default(),
            });
            for traffic in &cohorts {
                progress.record(&step, traffic);
            }

            let verdict = evaluate_step(leader, &step, progress);
            let Some(verdict) = progress.client_errors.review(verdict, progress.state()) else {
                continue;
            };
            let command = Command::JudgeCanary(commands::JudgeCanary {
                model: step.model.clone(),
                version: step.version,
                canary_percent: step.canary_percent,
                is_good: verdict.passed,
                seen: verdict.evidence,
            });
            leader.propose(command).await;
        }
    }
}

fn totals(leader: &Leader, step: &CanaryStep) -> [RequestStats; 2] {
    [step.version, step.baseline].map(|version| leader.traffic.totals(&step.model, version))
}

fn evaluate_step(
    leader: &Leader,
    step: &CanaryStep,
    progress: &mut Progress,
) -> Option<CanaryVerdict> {
    let [canary, baseline] = totals(leader, step);
    let canary = canary.since(&progress.start_totals[0]);
    let baseline = baseline.since(&progress.start_totals[1]);
    let is_reported = !leader.traffic.all_gateways_timed_out();

    // An open request may still fail. An app's streams are not awaited, because they may never end.
    let open = leader.traffic.in_flight(&step.model, step.version);
    let ignored = if step.is_llm { 0 } else { open.streams };
    let user_requests =
        (canary.requests + baseline.requests).saturating_sub(canary.probes + baseline.probes);
    if user_requests != progress.user_requests || open.requests > ignored || !is_reported {
        progress.user_requests = user_requests;
        progress.idle_since = Instant::now();
    }

    let compare = if step.is_llm { evaluate_llm } else { evaluate };
    if let Some(verdict) = compare(&canary, &baseline) {
        return Some(verdict);
    }
    let elapsed_s = progress.started.elapsed().as_secs();
    if !step.is_service {
        return evaluate_timeout(&canary, &baseline, elapsed_s, is_reported);
    }
    evaluate_idle(&canary, &baseline, progress.idle_since.elapsed().as_secs())
        .or_else(|| evaluate_timeout(&canary, &baseline, elapsed_s, false))
}

fn canary_steps(state: &State) -> Vec<CanaryStep> {
    let mut steps = Vec::new();
    for deployment in state.deployments().values() {
        for (version, release) in &deployment.releases {
            if let Some(baseline) = deployment.production
                && release.phase == ReleasePhase::Promoting
                && release.canary_percent != FINAL_STEP_PERCENT
                && !release.is_paused
            {
                steps.push(CanaryStep {
                    model: deployment.model.clone(),
                    version: *version,
                    baseline,
                    canary_percent: release.canary_percent,
                    since_us: release.since_us(),
                    is_service: release.spec.service().is_some(),
                    is_llm: release.spec.llm().is_some(),
                });
            }
        }
    }
    steps
}
