//! What deployments need as time passes: start timeouts, room for blocked replicas, moves, and notices of outages.

use super::{replica_moves, rolling_update};
use crate::explain::outage_cause;
use coordinator_core::commands::{self, Command};
use coordinator_core::deployments::{Deployment, ReleasePhase};
use coordinator_core::state::State;
use platform_spec::services::Health;
use platform_spec::{PRODUCTION_LEVEL, QUOTAS_LEVEL};

/// How long an outage lasts before subscribers are notified. A replica that is back sooner needs nobody's attention.
pub const DOWN_NOTICE_US: u64 = 10_000_000;
pub const DEGRADED_NOTICE_US: u64 = 60_000_000;

/// Longest time without a log entry while a staged version waits for production.
const PROMOTION_POLL_US: u64 = 5_000_000;

/// Returns the commands that the leader should propose now. Depends only on the state, so a failover loses nothing.
pub fn due_commands(state: &State, now_us: u64) -> Vec<Command> {
    let mut due = Vec::new();
    for deployment in state.deployments().values() {
        for (version, release) in &deployment.releases {
            if state.overdue_replica(release, now_us).is_some() {
                due.push(Command::ExpireStart(commands::ExpireStart {
                    model: deployment.model.clone(),
                    version: *version,
                }));
            }
        }

        if state.rules() >= PRODUCTION_LEVEL {
            let step = rolling_update::next_step(state, deployment, now_us);
            due.extend(step.or_else(|| rolling_update::end_if_stuck(state, deployment, now_us)));
            let needs_entry = awaits_reconciliation(state, deployment)
                || awaits_promotion(state, deployment, now_us);
            due.extend(needs_entry.then_some(Command::Tick));
            due.extend(outage_notice(state, deployment, now_us));
        }
    }

    if state.rules() >= QUOTAS_LEVEL {
        due.extend(replica_moves::due_commands(state, now_us));
    }
    due
}

/// A budget's next period may begin with a rejected entry, after which nothing is reconciled.
fn awaits_reconciliation(state: &State, deployment: &Deployment) -> bool {
    deployment.production_release().is_some_and(|release| {
        release.runs.is_empty()
            && deployment.desired_replicas(release) > 0
            && state.stopping_budget(&deployment.tenant, release).is_none()
            && state
                .admit_replica(&deployment.tenant, release, true)
                .is_ok()
    })
}

/// A staged version waits a limited time for production to return. On a quiet cluster, no entry would end that wait.
fn awaits_promotion(state: &State, deployment: &Deployment, now_us: u64) -> bool {
    deployment.outage.is_some()
        && state.time_us().saturating_add(PROMOTION_POLL_US) <= now_us
        && deployment.releases.values().any(|release| {
            release.phase == ReleasePhase::Staged
                && deployment.is_successor(release)
                && !release.is_paused
                && state.ready_replicas(release) > 0
        })
}

fn outage_notice(state: &State, deployment: &Deployment, now_us: u64) -> Option<Command> {
    let outage = deployment.outage?;
    let health = state.availability(deployment)?.health();
    let delay_us = if health == Health::Down {
        DOWN_NOTICE_US
    } else {
        DEGRADED_NOTICE_US
    };
    if health <= outage.notified || now_us < outage.since_us.saturating_add(delay_us) {
        return None;
    }

    // The gaps of a rolling update are expected, and one that is stuck ends by itself.
    let old = deployment.production_release()?;
    let kept = deployment.desired_replicas(old);
    let has_made_room = Some(kept) < old.established_replicas;
    if health == Health::Degraded && has_made_room && state.ready_replicas(old) >= kept {
        return None;
    }

    Some(Command::NoteOutage(commands::NoteOutage {
        model: deployment.model.clone(),
        health,
        cause: outage_cause(state, deployment)?,
    }))
}
