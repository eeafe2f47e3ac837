//! Evaluates each canary on the requests since its traffic share last changed, and proposes the verdict to the log.
//! Its 4xx responses are compared over all steps, because rare requests may reach only one version in each.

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

impl CanaryStep {
    /// Identifies the rollout that the step belongs to.
    fn rollout(&self) -> (ModelName, u64, u64) {
        (self.model.clone(), self.version, self.baseline)
    }

    fn record(&self, client_errors: &mut ClientErrors, traffic: &CohortTraffic) {
        let is_compared = [self.version, self.baseline].contains(&traffic.version);
        if traffic.model != self.model.as_str() || !is_compared {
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
            rejected_status: traffic.rejected_status,
        };
        client_errors.record(cohort, traffic.version == self.version, responses);
    }
}

/// Which verdicts a canary can get at present.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Condition {
    Ready,
    /// Without a ready replica, it can fail but not pass.
    Unready,
    /// Paused, or stopped by a budget. The step starts again afterwards.
    Held,
}

/// What this leader has observed of a step.
struct Progress {
    started: Instant,
    /// Totals of the canary and of production when the step began.
    start_totals: [RequestStats; 2],
    user_requests: u64,
    idle_since: Instant,
}

impl Progress {
    /// Restarts the timeouts of an unready canary, whose lack of traffic says nothing, and keeps it from passing.
    fn gate(
        &mut self,
        condition: Condition,
        verdict: Option<CanaryVerdict>,
    ) -> Option<CanaryVerdict> {
        if condition == Condition::Ready {
            return verdict;
        }

        self.started = Instant::now();
        self.idle_since = self.started;
        verdict.filter(|verdict| !verdict.passed)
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
    let mut rollouts = BTreeMap::<_, ClientErrors>::new();
    let mut ticks = every(POLL_INTERVAL);
    loop {
        ticks.tick().await;
        let steps = leader.read(canary_steps);
        observed.retain(|step, _| {
            steps
                .get(step)
                .is_some_and(|condition| *condition != Condition::Held)
        });
        rollouts.retain(|rollout, _| steps.keys().any(|step| step.rollout() == *rollout));

        let cohorts = leader.traffic.take_cohorts();
        for (step, condition) in steps {
            let client_errors = rollouts.entry(step.rollout()).or_default();
            for traffic in &cohorts {
                step.record(client_errors, traffic);
            }
            if condition == Condition::Held {
                continue;
            }

            let progress = observed.entry(step.clone()).or_insert_with(|| Progress {
                started: Instant::now(),
                start_totals: totals(leader, &step),
                user_requests: 0,
                idle_since: Instant::now(),
            });

            let verdict = evaluate_step(leader, &step, progress);
            let verdict = client_errors.review(verdict, progress.state());
            let Some(verdict) = progress.gate(condition, verdict) else {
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

fn canary_steps(state: &State) -> BTreeMap<CanaryStep, Condition> {
    let mut steps = BTreeMap::new();
    for deployment in state.deployments().values() {
        for (version, release) in &deployment.releases {
            if let Some(baseline) = deployment.production
                && release.phase == ReleasePhase::Promoting
                && release.canary_percent != FINAL_STEP_PERCENT
            {
                let is_stopped = state.stopping_budget(&deployment.tenant, release).is_some();
                let condition = if release.is_paused || is_stopped {
                    Condition::Held
                } else if state.ready_replicas(release) == 0 {
                    Condition::Unready
                } else {
                    Condition::Ready
                };
                let step = CanaryStep {
                    model: deployment.model.clone(),
                    version: *version,
                    baseline,
                    canary_percent: release.canary_percent,
                    since_us: release.since_us(),
                    is_service: release.spec.service().is_some(),
                    is_llm: release.spec.llm().is_some(),
                };
                steps.insert(step, condition);
            }
        }
    }
    steps
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unready_canary_can_fail_but_not_pass() {
        let mut progress = Progress {
            started: Instant::now(),
            start_totals: Default::default(),
            user_requests: 0,
            idle_since: Instant::now(),
        };
        for (condition, passed, is_judged) in [
            (Condition::Ready, true, true),
            (Condition::Unready, true, false),
            (Condition::Unready, false, true),
        ] {
            let verdict = CanaryVerdict {
                passed,
                evidence: String::new(),
            };
            assert_eq!(progress.gate(condition, Some(verdict)).is_some(), is_judged);
        }
    }
}
