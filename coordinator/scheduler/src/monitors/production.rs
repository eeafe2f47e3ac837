//! What deployments need as time passes: start timeouts, room for blocked replicas, and notices of outages.

use super::rolling_update;
use crate::explain::outage_cause;
use coordinator_core::commands::{self, Command};
use coordinator_core::deployments::Deployment;
use coordinator_core::state::State;
use platform_spec::PRODUCTION_LEVEL;
use platform_spec::services::Health;

/// How long an outage lasts before subscribers are notified. A replica that is back sooner needs nobody's attention.
pub const DOWN_NOTICE_US: u64 = 10_000_000;
pub const DEGRADED_NOTICE_US: u64 = 60_000_000;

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
            due.extend(awaits_reconciliation(state, deployment).then_some(Command::Tick));
            due.extend(outage_notice(state, deployment, now_us));
        }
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
    if health == Health::Degraded && kept < old.replicas && state.ready_replicas(old) >= kept {
        return None;
    }

    Some(Command::NoteOutage(commands::NoteOutage {
        model: deployment.model.clone(),
        health,
        cause: outage_cause(state, deployment)?,
    }))
}
