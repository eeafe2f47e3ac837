//! Explains why production has fewer ready replicas than it should.

use super::reasons::explain;
use super::waiting::WaitKind;
use coordinator_core::deployments::Deployment;
use coordinator_core::runs::{Run, RunPhase};
use coordinator_core::state::State;
use platform_spec::services::Health;

/// Returns the cause if the deployment is degraded or down, and `None` otherwise.
pub fn outage_cause(state: &State, deployment: &Deployment) -> Option<String> {
    let release = deployment.production_release()?;
    if state.availability(deployment)?.health() == Health::Healthy {
        return None;
    }
    if let Some(account) = state.stopping_budget(&deployment.tenant, release) {
        return Some(format!(
            "budget {} is spent, and is set to stop production",
            account.budget.name
        ));
    }

    let sets = state.replica_sets(release);
    if let Some(run) = sets.starting.first().and_then(|id| state.runs().get(id)) {
        let status = replica_status(state, run);
        return Some(match &release.failure {
            Some(failure) => format!("{status}; last failure: {failure}"),
            None => status,
        });
    }

    let mut releases = deployment.releases.iter();
    if let Some((version, _)) = releases.find(|(_, other)| other.rolling_update.is_some()) {
        return Some(format!("replicas have made room for v{version}"));
    }

    let is_replacement = sets.ready.len() < release.established_replicas.unwrap_or(0) as usize;
    Some(
        match state.admit_replica(&deployment.tenant, release, is_replacement) {
            Err(rejection) => format!("a new replica is rejected: {}", rejection.message),
            Ok(_) => release
                .failure
                .clone()
                .unwrap_or_else(|| "a replica is being replaced".to_owned()),
        },
    )
}

/// Describes a replica that is not ready.
pub fn replica_status(state: &State, run: &Run) -> String {
    let id = run.id;
    if state.is_held(run) && run.prefetch.is_none() {
        return format!(
            "{id} waits for a back-off, because earlier replicas ended before they were ready"
        );
    }
    if run.phase == RunPhase::Queued || run.awaits_host() {
        let wait = explain(state, run);
        if run.spec.preemptible && wait.tier != WaitKind::NextPlan {
            return format!(
                "{id} waits: the quota of tenant {} has no room for it, and {}",
                run.tenant, wait.summary
            );
        }
        return format!("{id} waits: {}", wait.summary);
    }

    let rank = run.live_ranks().next();
    let status = match rank {
        Some(_) if run.stop_reason().is_some() => "was preempted or evicted, and starts again",
        Some(rank) if rank.ready_us.is_some() => "fails its health check",
        _ => "is starting",
    };
    match rank.and_then(|rank| rank.detail.as_ref()) {
        Some(detail) => format!("{id} {status}: {detail}"),
        None => format!("{id} {status}"),
    }
}
