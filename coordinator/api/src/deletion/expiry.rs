//! The leader's loop that erases what has been in the trash for a week, and applies the retention rules.

use super::items::UNDO_US;
use super::retention;
use super::steps::{Steps, submitted_run};
use crate::server::{ApiError, App};
use coordinator_tracking::TrashKind;
use platform_spec::{LEADER, OPERATIONS_LEVEL, RetentionPolicy};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Time between sweeps, unless a retention period is shorter. Each rule scans the ledger.
const SWEEP_INTERVAL_MS: u64 = 600_000;

/// Sweeps while this coordinator leads: periodically, and whenever the rules change.
pub async fn expire_deleted(app: App) {
    let steps = Steps {
        app: &app,
        actor: LEADER,
    };
    let (mut swept_ms, mut swept_rules) = (0, RetentionPolicy::default());
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let rules = app.driver.read(|state| state.deletions().retention);
        let interval_ms = rules
            .enabled()
            .map(|(_, ms)| ms)
            .fold(SWEEP_INTERVAL_MS, u64::min);
        let now_ms = coordinator_driver::now_us() / 1_000;
        let is_due = rules != swept_rules || now_ms.abs_diff(swept_ms) >= interval_ms;
        let is_leader = app.driver.watch_leader_term().borrow().is_some();
        if is_due
            && is_leader
            && app.supports(OPERATIONS_LEVEL)
            && app.driver.linearize().await.is_ok()
        {
            (swept_ms, swept_rules) = (now_ms, rules);
            if let Err(error) = Box::pin(sweep(&steps, rules)).await {
                tracing::warn!(
                    error = error.body.message,
                    "failed to delete expired data; will retry"
                );
            }
        }
    }
}

async fn sweep(steps: &Steps<'_>, rules: RetentionPolicy) -> Result<(), ApiError> {
    let before_us = coordinator_driver::now_us().saturating_sub(UNDO_US);
    for kind in TrashKind::ALL {
        for name in steps.app.tracking.trashed_before(kind, before_us).await? {
            if let Err(error) = expire(steps, kind, &name, before_us).await {
                tracing::warn!(
                    name,
                    error = error.body.message,
                    "failed to erase a deleted item; will retry"
                );
            }
        }
    }
    for (rule, period_ms) in rules.enabled() {
        retention::apply(steps, rule, period_ms).await?;
    }
    Ok(())
}

async fn expire(
    steps: &Steps<'_>,
    kind: TrashKind,
    name: &str,
    before_us: u64,
) -> Result<(), ApiError> {
    let app = steps.app;
    let mut entries = app.tracking.trash_of(kind, name).await?;
    entries.retain(|entry| entry.deleted_us < before_us);
    if submitted_run(&entries).is_some_and(|id| !app.driver.read(|state| state.is_deleted(id))) {
        // The state decides: the run was restored, but the database missed it.
        app.tracking.restore_from_trash(entries).await?;
        return Ok(());
    }
    steps.erase(entries).await.map(drop)
}
