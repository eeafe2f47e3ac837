//! Keeps a release at its replica count: starts what is missing, and stops what is surplus or has been replaced.

use super::rules::changed;
use super::types::{Deployment, Release, ReleasePhase};
use crate::budgets::BudgetAccount;
use crate::nodes::NodeCondition;
use crate::runs::{Cancellation, Rank, RankEnd, Run, RunPhase, StopReason};
use crate::state::{ApplyResult, Event, State};
use coordinator_admission::Rejection;
use coordinator_admission::releases::Goal;
use coordinator_admission::runs::AdmittedRun;
use platform_spec::{ModelName, PRODUCTION_LEVEL, RunId, TenantName, duration};
use std::collections::BTreeSet;
use std::sync::Arc;

/// A starting release fails after this many consecutive replicas end without becoming ready.
const MAX_STARTUP_FAILURES: u32 = 3;
/// Actor that cancels surplus replicas.
const DEPLOYMENT: &str = "its deployment";

/// A release's replicas that are not cancelled, grouped by status.
#[derive(Debug, Default)]
pub struct ReplicaSets {
    pub ready: BTreeSet<RunId>,
    /// Replicas that are queued, loading, or failing their probes.
    pub starting: BTreeSet<RunId>,
    /// Replicas that move, are on draining nodes or are due for a restart. They serve until their replacements are ready.
    pub outgoing: BTreeSet<RunId>,
}

impl State {
    /// Starts and stops replicas. Returns how many are ready and staying, or `None` if the release should have none.
    pub(super) fn reconcile_replicas(
        &mut self,
        deployment: &mut Deployment,
        version: u64,
        events: &mut Vec<Event>,
    ) -> Option<u32> {
        let release = deployment.releases.get(&version)?;
        let desired = deployment.desired_replicas(release) as usize;
        let taken_over = replicas_taken_over(deployment, release);
        let tenant = &deployment.tenant;
        let release = deployment.releases.get_mut(&version)?;

        if self.rules >= PRODUCTION_LEVEL {
            self.update_entitlement(tenant, release, deployment.previous == Some(version));
        }
        let known_failure = release
            .failure
            .clone()
            .filter(|_| self.rules >= PRODUCTION_LEVEL);
        self.remove_ended_replicas(release);
        self.fail_if_replicas_cannot_start(release);

        if !release.phase.needs_replicas() || self.stopping_budget(tenant, release).is_some() {
            self.stop_replicas(release.runs.iter().copied().collect(), events);
            if release.phase == ReleasePhase::Retiring && release.runs.is_empty() {
                release.enter(ReleasePhase::Retired, self.time_us);
            }
            return None;
        }

        let sets = self.replica_sets(release);
        for position in sets.ready.len() + sets.starting.len()..desired {
            let is_replacement =
                position < release.established_replicas.unwrap_or(taken_over) as usize;
            let Err(rejection) = self.start_replica(tenant, release, is_replacement, events) else {
                continue;
            };
            if release.is_rollback
                && position > 0
                && position == taken_over as usize
                && self.rules >= PRODUCTION_LEVEL
            {
                // A rollback must not fail because its version once had more replicas than production has now.
                release.replicas = taken_over;
                release.least_replicas = release.least_replicas.min(taken_over);
                break;
            }
            if release.phase == ReleasePhase::Starting {
                release.fail(rejection.message, self.time_us);
                return None;
            }
            // A budget's message names the amount spent. Storing each new one would make every entry a change.
            release.failure = known_failure.or(Some(rejection.message));
            break;
        }

        self.stop_surplus(&sets, desired, events);
        u32::try_from(sets.ready.len()).ok()
    }

    /// Records which replicas a release gets back without a new admission.
    fn update_entitlement(
        &self,
        tenant: &TenantName,
        release: &mut Release,
        is_rollback_target: bool,
    ) {
        release.established_replicas = (release.phase == ReleasePhase::Serving).then(|| {
            let established = release.established_replicas.unwrap_or(release.replicas);
            established
                .max(self.ready_replicas(release))
                .min(release.replicas)
        });

        if release.phase.is_ended() && !is_rollback_target {
            release.admitted_replica = None;
        } else if release.phase.needs_replicas() && release.admitted_replica.is_none() {
            // If today's rules reject a release of an earlier platform version, its replicas show what was admitted.
            release.admitted_replica = match self.admit(tenant, None, release.replica()) {
                Ok(admitted) => Some(Arc::new(admitted.spec)),
                Err(_) if release.phase == ReleasePhase::Starting => None,
                Err(_) => release
                    .runs
                    .last()
                    .and_then(|id| Some(self.runs.get(id)?.spec.clone())),
            };
        }

        if release
            .runs
            .first()
            .is_none_or(|oldest| Some(*oldest) >= release.restart_before)
        {
            release.restart_before = None;
        }
    }

    fn fail_if_replicas_cannot_start(&self, release: &mut Release) {
        let is_starting = release.phase == ReleasePhase::Starting
            || (release.phase == ReleasePhase::Promoting && self.rules >= PRODUCTION_LEVEL);
        if is_starting && release.unready_ends >= MAX_STARTUP_FAILURES {
            let last = release.failure.take().unwrap_or_default();
            let reason = format!(
                "{MAX_STARTUP_FAILURES} replicas in a row ended before they were ready; the last {last}"
            );
            release.fail(reason, self.time_us);
        }
    }

    /// Returns the spent budget that stops this release, if there is one.
    pub fn stopping_budget<'a>(
        &'a self,
        tenant: &'a TenantName,
        release: &'a Release,
    ) -> Option<&'a BudgetAccount> {
        self.budgets_of(tenant, release.admitted_replica.as_ref()?)
            .find(|account| {
                account.stops_production()
                    || (account.stops_active_runs() && release.goal == Goal::Staging)
            })
    }

    /// Admits one more replica. Policies and budgets apply again, unless it is a replacement.
    pub fn admit_replica(
        &self,
        tenant: &TenantName,
        release: &Release,
        is_replacement: bool,
    ) -> Result<AdmittedRun, Rejection> {
        let Some(spec) = release
            .admitted_replica
            .as_deref()
            .filter(|_| is_replacement)
        else {
            return self.admit(tenant, None, release.replica());
        };

        self.check_secrets(&spec.secrets, tenant)?;
        Ok(AdmittedRun {
            spec: spec.clone(),
            defaulted: Vec::new(),
            warnings: Vec::new(),
        })
    }

    fn start_replica(
        &mut self,
        tenant: &TenantName,
        release: &mut Release,
        is_replacement: bool,
        events: &mut Vec<Event>,
    ) -> Result<(), Rejection> {
        let admitted = self.admit_replica(tenant, release, is_replacement)?;
        if self.rules >= PRODUCTION_LEVEL && !is_replacement && release.unready_ends == 0 {
            // A rule that rejected this replica has been lifted.
            release.failure = None;
        }

        // Back off after start-up failures, as for a failed run.
        let wait_ms = match release.unready_ends {
            0 => 0,
            ends => self.policy.retry.wait_ms(ends),
        };
        let held_until_us = (wait_ms > 0).then(|| self.time_us.saturating_add(wait_ms * 1000));

        let run = self.queue_release_run(admitted, tenant, release, held_until_us, events);
        release.runs.insert(run);
        Ok(())
    }

    pub(super) fn queue_release_run(
        &mut self,
        admitted: AdmittedRun,
        tenant: &TenantName,
        release: &Release,
        held_until_us: Option<u64>,
        events: &mut Vec<Event>,
    ) -> RunId {
        let run = self.new_run(Arc::new(admitted.spec), tenant, &release.by, None);
        if let Some(run) = self.runs.get_mut(&run) {
            run.held_until_us = held_until_us;
            run.home = release.requester_tenant(tenant);
        }

        self.queue(run);
        events.push(Event::RunQueued {
            run,
            again: false,
            warnings: admitted.warnings,
        });
        run
    }

    fn stop_surplus(&mut self, sets: &ReplicaSets, desired: usize, events: &mut Vec<Event>) {
        let surplus = (sets.ready.len() + sets.starting.len()).saturating_sub(desired);
        let unready_first = sets
            .starting
            .iter()
            .rev()
            .copied()
            .chain(self.scale_down_order(&sets.ready));
        let mut stops: Vec<RunId> = unready_first.take(surplus).collect();

        let missing = desired.saturating_sub(sets.ready.len());
        if missing == 0 {
            stops.extend(&sets.outgoing);
        } else if self.rules >= PRODUCTION_LEVEL {
            // Each ready replacement frees the place that the next one may need.
            let (serving, useless): (Vec<RunId>, Vec<RunId>) = sets
                .outgoing
                .iter()
                .partition(|id| self.is_replica_ready(**id));
            stops.extend(useless);
            stops.extend(serving.into_iter().skip(missing));
        }
        self.stop_replicas(stops, events);
    }

    pub(super) fn stop_replicas(&mut self, runs: Vec<RunId>, events: &mut Vec<Event>) {
        for id in runs {
            self.stop_replica(id, None, events);
        }
    }

    pub(super) fn stop_replica(
        &mut self,
        id: RunId,
        reason: Option<String>,
        events: &mut Vec<Event>,
    ) {
        let Some(run) = self.runs.get_mut(&id).filter(|run| run.cancelled.is_none()) else {
            return;
        };

        let cancellation = Cancellation {
            by: DEPLOYMENT.to_owned(),
            reason,
        };
        if run.phase == RunPhase::Active {
            run.cancelled = Some(cancellation);
            events.extend(self.stop_attempt(id, StopReason::Cancelled));
        } else if !run.is_ended() {
            self.cancel_waiting(id, cancellation);
            events.push(Event::RunEnded { run: id });
            events.extend(self.on_run_ended(id));
        }
    }

    /// Removes ended replicas from a release, and counts start-up failures.
    fn remove_ended_replicas(&self, release: &mut Release) {
        let ended: Vec<RunId> = release
            .runs
            .iter()
            .filter(|run| self.runs.get(run).is_none_or(Run::is_ended))
            .copied()
            .collect();
        for id in ended {
            release.runs.remove(&id);
            let keeps_cause = release.phase == ReleasePhase::Failed && release.last_run.is_some();
            if release.spec.service().is_some() && !keeps_cause {
                release.last_run = Some(id);
            }
            let Some(run) = self.runs.get(&id) else {
                continue;
            };
            let members = run.attempts.iter().flat_map(|attempt| &attempt.members);
            if members.clone().any(|member| member.ready_us.is_some()) {
                release.unready_ends = 0;
            } else if self.may_have_failed_from_packing(release, run) {
                release.spread_from.get_or_insert(RunId(self.next_run));
            } else if run.cancelled.is_none() {
                release.unready_ends += 1;
                let last = run.last_attempt().and_then(|attempt| attempt.end.as_ref());
                release.failure = last
                    .or(run.prefetch_failure.as_deref())
                    .map(RankEnd::describe);
            }
        }

        // One ready replica does not show that another can start: a command with a fixed port starts once per node.
        let can_start = if self.rules >= PRODUCTION_LEVEL {
            let sets = self.replica_sets(release);
            sets.ready.len() >= release.replicas as usize
        } else {
            self.ready_replicas(release) >= release.spec.service().map_or(1, |_| release.replicas)
        };
        if can_start {
            release.unready_ends = 0;
            if release.phase.needs_replicas() {
                release.failure = None;
            }
        }
    }

    pub fn replica_sets(&self, release: &Release) -> ReplicaSets {
        let mut sets = ReplicaSets::default();
        let runs = release.runs.iter().filter_map(|id| self.runs.get(id));
        for run in runs.filter(|run| run.cancelled.is_none()) {
            let is_outgoing = Some(run.id) < release.restart_before
                || self.is_moving(run.id)
                || self.must_leave_reservation(run)
                || run.live_ranks().any(|rank| self.is_on_draining_node(rank));
            let set = if is_outgoing {
                &mut sets.outgoing
            } else if self.is_replica_ready(run.id) {
                &mut sets.ready
            } else {
                &mut sets.starting
            };
            set.insert(run.id);
        }
        sets
    }

    /// Counts the replicas that take requests, including outgoing ones.
    pub fn ready_replicas(&self, release: &Release) -> u32 {
        release
            .runs
            .iter()
            .map(|id| u32::from(self.is_replica_ready(*id)))
            .sum()
    }

    pub(super) fn is_on_draining_node(&self, member: &Rank) -> bool {
        let node = self.nodes.get(&member.node);
        node.is_some_and(|node| matches!(node.condition, NodeCondition::Draining { .. }))
    }

    pub fn is_replica_ready(&self, run: RunId) -> bool {
        let attempt = self
            .runs
            .get(&run)
            .filter(|run| run.phase == RunPhase::Active)
            .and_then(Run::last_attempt);
        attempt.is_some_and(|attempt| {
            attempt.stopping.is_none()
                && attempt
                    .members
                    .iter()
                    .all(|member| member.endpoint.is_some())
        })
    }

    /// Returns a replica of a service whose command has run for the whole start timeout without becoming ready.
    pub fn overdue_replica(&self, release: &Release, now_us: u64) -> Option<(RunId, &Rank)> {
        let timeout_us = release.spec.service()?.effective_start_timeout_ms() * 1000;
        release.runs.iter().find_map(|id| {
            let run = self
                .runs
                .get(id)
                .filter(|run| run.stop_reason().is_none())?;
            let rank = run.live_ranks().find(|rank| rank.ready_us.is_none())?;
            let deadline_us = run.last_attempt()?.started_us?.saturating_add(timeout_us);
            (deadline_us <= now_us).then_some((*id, rank))
        })
    }

    /// Stops an overdue replica. A release that is still starting fails; any other gets a new replica.
    pub(super) fn expire_start(&mut self, model: &ModelName, version: u64) -> ApplyResult {
        let time_us = self.time_us;
        let overdue = self.deployments.get(model).and_then(|deployment| {
            let release = deployment.releases.get(&version)?;
            let (run, rank) = self.overdue_replica(release, time_us)?;
            let timeout = duration(release.spec.service()?.effective_start_timeout_ms() * 1000);
            let cause = rank
                .detail
                .as_deref()
                .unwrap_or("the command must listen on $PORT and pass its health check");
            Some((
                run,
                format!("{run} was not ready within its --start-timeout of {timeout}: {cause}"),
            ))
        });
        let Some((run, reason)) = overdue else {
            return Ok(Vec::new());
        };
        let release = self.release_mut(model, version)?;
        release.last_run = Some(run);
        match release.phase {
            ReleasePhase::Starting => release.fail(reason, time_us),
            _ if release.rolling_update.is_some() => release.fail(reason, time_us),
            _ => release.failure = Some(reason),
        }
        let mut events = vec![changed(model)];
        self.stop_replicas(vec![run], &mut events);
        Ok(events)
    }
}

/// Returns how many replicas of a rollout count as replacements: those that were admitted, or that production has.
pub(super) fn replicas_taken_over(deployment: &Deployment, release: &Release) -> u32 {
    let old = deployment
        .production_release()
        .filter(|_| deployment.is_successor(release));
    old.map_or(0, |old| {
        release
            .spec
            .replicas
            .max(old.established_replicas.unwrap_or(0))
    })
}
