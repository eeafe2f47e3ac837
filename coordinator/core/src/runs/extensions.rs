//! Decides whether an active attempt may get a longer time limit.
//!
//! The attempt may have been placed only because it would end in time:
//!
//! 1. before its job on a host cluster ends;
//! 2. before an advance reservation starts;
//! 3. before the start of a run that it overtook (backfill).

use super::run::{Run, StopReason};
use crate::state::State;
use coordinator_admission::{Rejection, ensure};
use platform_spec::{PoolName, Role};
use std::collections::BTreeMap;

/// Checks the extensions of one command.
pub(super) struct ExtensionCheck<'a> {
    state: &'a State,
    role: Role,
    /// Cached results of [`waiting_within_quota`], which all runs of an array share.
    waiting: BTreeMap<&'a PoolName, Vec<&'a Run>>,
}

impl<'a> ExtensionCheck<'a> {
    pub(super) fn new(state: &'a State, role: Role) -> Self {
        Self {
            state,
            role,
            waiting: BTreeMap::new(),
        }
    }

    pub(super) fn check(&mut self, run: &'a Run, limit_ms: u64) -> Result<(), Rejection> {
        let end_us = run.reaches_limit_us(limit_ms, self.state.time_us);
        self.check_host_job(run, end_us)?;

        if !run.spec.preemptible
            && let Some(reservation) = self.state.reservation_in_the_way(run, end_us)
        {
            let reason = format!(
                "it cannot be preempted, and would run into reservation {}",
                reservation.name
            );
            return Err(not_extended(run, &reason)
                .allowed("a limit that ends before the reservation starts")
                .hint("see its start with: platform reservations list"));
        }

        if !self.role.includes(Role::PlatformAdmin)
            && let Some(waiting) = self.overtaken_by(run)
        {
            let reason = format!(
                "it started ahead of {}, which still waits within the quota of tenant {}",
                waiting.id, waiting.tenant
            );
            return Err(not_extended(run, &reason)
                .allowed("a shorter limit")
                .hint(format!(
                    "try again when {} has started, or ask a platform administrator",
                    waiting.id
                )));
        }
        Ok(())
    }

    fn check_host_job(&self, run: &Run, end_us: u64) -> Result<(), Rejection> {
        ensure(!run.awaits_host(), || {
            not_extended(
                run,
                "its job was requested from the host cluster with the current limit",
            )
            .hint("cancel the run, and submit it with a longer limit")
        })?;

        let nodes = run
            .live_ranks()
            .filter_map(|rank| self.state.nodes.get(&rank.node));
        match nodes
            .filter_map(|node| node.provisioned.as_ref()?.leaves_us)
            .min()
        {
            Some(leaves_us) if leaves_us < end_us => {
                let time = self.state.policy.time_zone.text(leaves_us);
                Err(
                    not_extended(run, "its job on the host cluster ends earlier")
                        .allowed(format!("a limit that ends by {time}")),
                )
            }
            _ => Ok(()),
        }
    }

    /// Returns a run of another tenant that has waited within its quota since before `run` was placed, and that cannot
    /// reclaim the resources of `run`. Backfill reservations exist only in plans, so any such run counts.
    fn overtaken_by(&mut self, run: &'a Run) -> Option<&'a Run> {
        let state = self.state;
        let pool = run.last_pool()?;
        let placed_us = run.held_since_us()?;
        let reserves_nothing = run
            .live_ranks()
            .all(|rank| rank.devices.is_empty() && rank.cpu_milli == 0 && rank.memory_mib == 0);
        if reserves_nothing {
            return None;
        }

        let waiting = self
            .waiting
            .entry(pool)
            .or_insert_with(|| waiting_within_quota(state, pool));
        waiting.iter().copied().find(|other| {
            other.tenant != run.tenant
                && other.waiting_since_us() <= placed_us
                && !matches!(
                    state.preemption_reason(other, run),
                    Some(StopReason::Reclaimed { .. })
                )
        })
    }
}

/// Returns the longest-waiting run of each queue in `pool`, if only a lack of capacity keeps it from starting.
fn waiting_within_quota<'a>(state: &'a State, pool: &PoolName) -> Vec<&'a Run> {
    let tenants = state.queues().pools().filter(|(name, _)| *name == pool);
    let queues = tenants
        .flat_map(|(_, tenants)| tenants.values())
        .flat_map(BTreeMap::values);

    let may_start = |run: &&Run| {
        state.budget_rejection(&run.tenant, &run.spec).is_none()
            && state.exceeded_usage_limit(run, pool).is_none()
    };
    queues
        .filter_map(|queue| {
            let runs = queue
                .iter()
                .filter_map(|position| state.runs.get(&position.run()));
            runs.filter(may_start)
                .min_by_key(|run| run.waiting_since_us())
        })
        .filter(|run| {
            state.check_quota(&run.tenant, pool, &run.spec, run.spec.gpu_milli()) == Ok(0)
        })
        .collect()
}

fn not_extended(run: &Run, reason: &str) -> Rejection {
    Rejection::refused(format!(
        "the time limit of {} cannot be extended: {reason}",
        run.id
    ))
}
