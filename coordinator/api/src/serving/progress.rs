//! Describes what a release is doing, why it waits, and what its owner can do about that.

use coordinator_core::deployments::{Deployment, FINAL_STEP_PERCENT, Release, ReleasePhase};
use coordinator_core::quotas::CommittedQuota;
use coordinator_core::runs::{Run, RunPhase};
use coordinator_core::state::State;
use coordinator_scheduler::explain;
use coordinator_scheduler::monitors::canary::{MAX_DURATION_S, MIN_REQUESTS, NO_TRAFFIC_TIMEOUT_S};
use std::time::Duration;

/// Every new replica is queued for a moment, which needs no advice.
pub(super) const ADVICE_DELAY: Duration = Duration::from_secs(3);

/// Whether the release is scaled to zero for lack of traffic.
pub(super) fn is_asleep(release: &Release) -> bool {
    release.can_scale_to_zero() && release.replicas == 0
}

/// Counts the replicas that a restart has yet to end. `None` if no restart is in progress.
pub(super) fn restarting(release: &Release) -> Option<u32> {
    let count = release.runs.range(..release.restart_before?).count();
    u32::try_from(count).ok().filter(|count| *count > 0)
}

pub(super) fn detail(state: &State, deployment: &Deployment, release: &Release) -> Option<String> {
    if release.phase.is_ended() || release.phase == ReleasePhase::AwaitingApproval {
        return release.failure.clone();
    }
    if let Some(account) = state.stopping_budget(&deployment.tenant, release) {
        return Some(format!(
            "stopped by budget {}, which is spent; the replicas return when it is raised or its next period begins",
            account.budget.name
        ));
    }
    if is_asleep(release) {
        return Some("scaled to zero while idle; the next request starts a replica".to_owned());
    }

    let failure = release.failure.as_ref();
    let parts = [
        exchange(state, deployment, release),
        activity(state, deployment, release),
        borrowing(state, release),
        failure.map(|failure| format!("last failure: {failure}")),
    ];
    let parts: Vec<String> = parts.into_iter().flatten().collect();
    (!parts.is_empty()).then(|| parts.join("; "))
}

/// Describes the release's part in a rolling update or a restart.
fn exchange(state: &State, deployment: &Deployment, release: &Release) -> Option<String> {
    let replicas = release.replicas;
    if release.rolling_update.is_some() {
        let ready = state.ready_replicas(release);
        return Some(if is_canary(release) {
            format!(
                "rolling update: the canary runs on {ready} of {replicas} replicas, and the rest follow when it passes"
            )
        } else if release.phase == ReleasePhase::Promoting {
            format!("rolling update: {ready} of {replicas} replicas are exchanged")
        } else {
            "rolling update: production makes room for this version".to_owned()
        });
    }

    match replicas - deployment.desired_replicas(release) {
        0 => restarting(release)
            .map(|old| format!("restarting: {old} of {replicas} replicas are left to replace")),
        stopped => Some(format!(
            "{stopped} of {replicas} replicas made room for a rolling update"
        )),
    }
}

fn is_canary(release: &Release) -> bool {
    release.phase == ReleasePhase::Promoting && release.canary_percent != FINAL_STEP_PERCENT
}

fn activity(state: &State, deployment: &Deployment, release: &Release) -> Option<String> {
    // The canary of a rolling update does not wait for the replicas that have no room yet.
    let skips_queued =
        is_canary(release) && release.rolling_update.is_some() && state.ready_replicas(release) > 0;
    let validation = release
        .validation
        .filter(|_| release.phase == ReleasePhase::Validating);
    let unready = validation
        .into_iter()
        .chain(state.replica_sets(release).starting)
        .filter_map(|id| state.runs().get(&id))
        .filter(|run| !(run.is_ended() || skips_queued && run.phase == RunPhase::Queued))
        .min_by_key(|run| run.phase == RunPhase::Queued);

    let Some(run) = unready else {
        return (is_canary(release) && !release.is_paused).then(|| canary_status(release));
    };
    if run.phase == RunPhase::Active && run.awaits_host() {
        let wait = explain::waiting_for_host(state, run)?;
        return Some(format!("{} is {}; {}", run.id, wait.summary, wait.hint?));
    }
    if run.phase == RunPhase::Active && validation == Some(run.id) {
        return run.live_ranks().find_map(|rank| rank.detail.clone());
    }

    let status = explain::replica_status(state, run);
    Some(match advice(state, deployment, release, run) {
        Some(advice) => format!("{advice}; {status}"),
        None => status,
    })
}

fn canary_status(release: &Release) -> String {
    let condition = match release.spec.service() {
        Some(_) => "without new requests unless this version looks worse",
        None => "if there are no requests at all",
    };
    format!(
        "waiting for {MIN_REQUESTS} requests to compare with production; the rollout continues after \
         {NO_TRAFFIC_TIMEOUT_S} s {condition}, or after {} min at the latest",
        MAX_DURATION_S / 60
    )
}

/// Says what to do about a rollout for which the platform will not make room.
fn advice(
    state: &State,
    deployment: &Deployment,
    release: &Release,
    waiting: &Run,
) -> Option<String> {
    let waited = Duration::from_micros(
        coordinator_driver::now_us().saturating_sub(waiting.waiting_since_us()),
    );
    let lacks_room = waited >= ADVICE_DELAY
        && state.queues().contains(waiting)
        && !state.has_stopping_victims(waiting.id)
        && !state.is_budget_blocked(&waiting.tenant, &waiting.spec);
    if !lacks_room
        || !matches!(
            release.phase,
            ReleasePhase::Validating | ReleasePhase::Starting | ReleasePhase::Staged
        )
    {
        return None;
    }

    let old = deployment
        .production_release()
        .filter(|_| deployment.is_successor(release));
    let is_gone = |run: &Run| {
        release.runs.contains(&run.id) || old.is_some_and(|old| old.runs.contains(&run.id))
    };
    if !waiting.spec.is_replacement()
        && !CommittedQuota::without(state, is_gone).try_add(waiting, release.replicas)
    {
        return Some(format!(
            "this version does not fit the quota of tenant {}{}: deploy it with fewer replicas or GPUs, stop other \
             deployments or non-preemptible runs, or ask an administrator for more quota",
            deployment.tenant,
            old.map_or("", |_| ", even in place of production")
        ));
    }

    let old = old.filter(|old| old.runs.len() == 1 && state.ready_replicas(old) == 1)?;
    let shares_pool = state.runs().get(old.runs.first()?)?.spec.pool == waiting.spec.pool;
    let is_untried = !release.is_rollback
        && release.rolling_update.is_none()
        && state.ready_replicas(release) == 0;
    (shares_pool && is_untried).then(|| {
        format!(
            "there is no room next to production's only replica, which is not stopped for an untried version: free \
             capacity for one more, or accept downtime with `platform deployments stop {} --version {}`",
            deployment.model, old.spec.request.version
        )
    })
}

fn borrowing(state: &State, release: &Release) -> Option<String> {
    let borrowers: Vec<String> = release
        .runs
        .iter()
        .filter_map(|id| state.runs().get(id))
        .filter(|run| {
            run.phase == RunPhase::Active && run.spec.preemptible && run.cancelled.is_none()
        })
        .map(|run| run.id.to_string())
        .collect();
    (!borrowers.is_empty()).then(|| {
        format!(
            "on borrowed GPUs, and preemptible until the quota has room: {}",
            borrowers.join(", ")
        )
    })
}
