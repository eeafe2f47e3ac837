//! Reconciles releases: validates the model, starts replicas, shifts traffic and retires old versions.
//!
//! Reconciliation is level-triggered and idempotent. It runs after every entry that affects a deployment or its runs,
//! so the next entry completes any work that a leader failure interrupted.

use super::rules::changed;
use super::types::{CANARY_WEIGHTS_PERCENT, Deployment, Release, ReleasePhase};
use crate::audit::{self, Record};
use crate::nodes::NodeCondition;
use crate::runs::{Cancellation, Rank, RankEnd, Run, RunOutcome, RunPhase, StopReason};
use crate::state::{ApplyResult, Event, State};
use coordinator_admission::releases::Goal;
use platform_spec::{ModelName, PROVISIONING_LEVEL, RunId, TenantName, WorkloadSpec, duration};
use std::collections::BTreeSet;
use std::sync::Arc;

/// A starting release fails after this many consecutive replicas end without becoming ready.
const MAX_STARTUP_FAILURES: u32 = 3;
/// Actor that cancels surplus replicas.
const DEPLOYMENT: &str = "its deployment";

/// A release's replicas, grouped by status.
struct ReplicaSets {
    ready: BTreeSet<RunId>,
    starting: BTreeSet<RunId>,
    /// Replicas on draining nodes. They serve until their replacements are ready.
    draining: BTreeSet<RunId>,
}

impl State {
    /// Reconciles the deployments affected by `events`, and appends the resulting events.
    pub(crate) fn reconcile_deployments(&mut self, events: &mut Vec<Event>) {
        if self.deployments.is_empty() {
            return;
        }
        let mut processed = 0;
        let mut affected = BTreeSet::new();
        loop {
            for event in &events[processed..] {
                self.collect_affected_models(event, &mut affected);
            }
            processed = events.len();
            let Some(model) = affected.pop_first() else {
                return;
            };
            events.extend(self.reconcile_deployment(&model));
        }
    }

    fn collect_affected_models(&self, event: &Event, affected: &mut BTreeSet<ModelName>) {
        let model_of = |run: &RunId| {
            let spec = &self.runs.get(run)?.spec;
            spec.serving?;
            ModelName::new(spec.model.as_deref()?).ok()
        };
        match event {
            Event::RunEnded { run } | Event::RunQueued { run, .. } | Event::RunPlaced { run } => {
                affected.extend(model_of(run));
            }
            Event::MemberChanged { key, .. } => affected.extend(model_of(&key.run)),
            Event::NodeChanged { node } => {
                let members = self
                    .nodes
                    .get(node)
                    .into_iter()
                    .flat_map(|node| &node.members);
                affected.extend(members.filter_map(|key| model_of(&key.run)));
            }
            // Emitted by commands, and by `reconcile_deployment` whenever it makes progress.
            Event::DeploymentChanged { model, .. } => {
                affected.insert(model.clone());
            }
            _ => {}
        }
    }

    /// Reconciles each release once. Emits events only for actual changes, so that the caller's loop terminates.
    fn reconcile_deployment(&mut self, model: &ModelName) -> Vec<Event> {
        // Take the deployment out of the map for now, because creating and stopping runs borrows the whole state.
        let Some(mut deployment) = self.deployments.remove(model) else {
            return Vec::new();
        };
        let before = deployment.clone();
        let mut events = Vec::new();
        let versions: Vec<u64> = deployment.releases.keys().copied().collect();
        for version in versions {
            self.reconcile_release(&mut deployment, version, &mut events);
        }
        let has_changed = deployment != before;
        if has_changed {
            self.audit_steps(&before, &deployment);
        }
        self.deployments.insert(model.clone(), deployment);
        // Mark the routes as changed even if the deployment is unchanged: routes also depend on its runs' readiness.
        self.routes_index = self.index;
        if has_changed {
            events.push(changed(model));
        }
        events
    }

    fn audit_steps(&mut self, before: &Deployment, after: &Deployment) {
        for (version, release) in &after.releases {
            let known = before
                .releases
                .get(version)
                .map_or(0, |release| release.steps.len());
            for step in release.steps.iter().skip(known) {
                let canary_percent =
                    Some(step.canary_percent).filter(|_| step.phase == ReleasePhase::Promoting);
                let detail = if self.uses_json_audit() {
                    Record::default()
                        .with("phase", step.phase.as_str())
                        .with("canary_percent", &canary_percent)
                        .with("failure", &release.failure)
                        .into_text()
                } else {
                    let mut text = format!("phase={}", step.phase.as_str());
                    if let Some(percent) = canary_percent {
                        text.push_str(&format!(" canary_percent={percent}"));
                    }
                    if let Some(failure) = &release.failure {
                        text.push_str(&format!(" failure={failure:?}"));
                    }
                    text
                };
                self.push_audit(
                    "leader",
                    "release.step",
                    audit::release_subject(&after.model, *version),
                    detail,
                );
            }
        }
    }

    fn reconcile_release(
        &mut self,
        deployment: &mut Deployment,
        version: u64,
        events: &mut Vec<Event>,
    ) {
        let time_us = self.time_us;
        let tenant = deployment.tenant.clone();
        let Some(release) = deployment.releases.get_mut(&version) else {
            return;
        };
        if release.phase == ReleasePhase::Validating {
            match release.validation.and_then(|run| self.runs.get(&run)) {
                None => {
                    let created =
                        self.create_release_run(release.spec.validation(), &tenant, release, None);
                    match created {
                        Ok((run, event)) => {
                            release.validation = Some(run);
                            events.push(event);
                        }
                        Err(reason) => release.fail(reason, time_us),
                    }
                }
                Some(run) => match validation_result(run) {
                    None => {}
                    Some(Ok(()))
                        if release.spec.request.awaits_measure
                            && release.measured_mib.is_none() => {}
                    Some(Ok(())) => release.enter(ReleasePhase::Starting, time_us),
                    Some(Err(reason)) => release.fail(reason, time_us),
                },
            }
        }
        if release.phase == ReleasePhase::Retiring && self.rules >= PROVISIONING_LEVEL {
            self.stop_replicas(Vec::from_iter(release.validation), events);
        }
        let Some(replica_sets) = self.reconcile_replicas(&tenant, release, events) else {
            return;
        };
        let is_ready = replica_sets.ready.len() >= release.replicas as usize;
        if release.phase == ReleasePhase::Starting && is_ready {
            release.enter(ReleasePhase::Staged, time_us);
        }
        if release.phase == ReleasePhase::Staged
            && release.goal == Goal::Production
            && !release.is_paused
            && is_ready
        {
            self.promote(deployment, version);
        }
    }

    /// Promotes a staged release: through a canary if another version is serving, otherwise immediately.
    fn promote(&self, deployment: &mut Deployment, version: u64) {
        let incumbent = deployment
            .production
            .filter(|production| *production != version)
            .and_then(|production| deployment.releases.get(&production));
        let has_incumbent = incumbent.is_some_and(|incumbent| {
            incumbent.phase == ReleasePhase::Serving
                && incumbent.runs.iter().any(|run| self.is_replica_ready(*run))
        });
        let time_us = self.time_us;
        let Some(release) = deployment.releases.get_mut(&version) else {
            return;
        };
        let skips_canary = release.is_rollback || release.spec.request.bypass_pipeline;
        if has_incumbent && !skips_canary {
            release.canary_percent = CANARY_WEIGHTS_PERCENT[0];
            release.enter(ReleasePhase::Promoting, time_us);
        } else {
            cut_over(deployment, version, time_us);
        }
    }

    /// Records how much memory the model used during validation. Reports after the first are ignored.
    pub(super) fn record_measured_memory(
        &mut self,
        model: &ModelName,
        version: u64,
        memory_mib: u64,
    ) -> ApplyResult {
        let release = self.release_mut(model, version)?;
        if release.phase != ReleasePhase::Validating || release.measured_mib.is_some() {
            return Ok(Vec::new());
        }
        release.measured_mib = Some(memory_mib);
        Ok(vec![changed(model)])
    }

    /// Returns the validated releases that wait for a memory measurement, with their validation runs.
    pub fn releases_awaiting_measurement(&self) -> impl Iterator<Item = (&ModelName, u64, RunId)> {
        let releases = self.deployments.values().flat_map(|deployment| {
            let releases = deployment.releases.iter();
            releases.map(|(version, release)| (&deployment.model, *version, release))
        });
        releases.filter_map(|(model, version, release)| {
            let awaits = release.phase == ReleasePhase::Validating
                && release.spec.request.awaits_measure
                && release.measured_mib.is_none();
            let run = self.runs.get(&release.validation.filter(|_| awaits)?)?;
            validation_result(run)?
                .ok()
                .map(|()| (model, version, run.id))
        })
    }

    /// Applies a canary analysis: raises the canary's share of traffic if it passed, or else fails the release.
    pub(super) fn apply_canary_result(
        &mut self,
        model: &ModelName,
        version: u64,
        canary_percent: u32,
        is_good: bool,
        observations: &str,
    ) -> Vec<Event> {
        let time_us = self.time_us;
        let Some(deployment) = self.deployments.get_mut(model) else {
            return Vec::new();
        };
        let Some(release) = deployment.releases.get_mut(&version).filter(|release| {
            release.phase == ReleasePhase::Promoting
                && release.canary_percent == canary_percent
                && !release.is_paused
        }) else {
            return Vec::new();
        };
        if !is_good {
            release.fail(
                format!("with {canary_percent} % of the requests {observations}"),
                time_us,
            );
            return vec![changed(model)];
        }
        let next = CANARY_WEIGHTS_PERCENT
            .into_iter()
            .find(|percent| *percent > canary_percent);
        match next {
            Some(percent) => {
                release.canary_percent = percent;
                release.enter(ReleasePhase::Promoting, time_us);
            }
            None => cut_over(deployment, version, time_us),
        }
        vec![changed(model)]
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
            _ => release.failure = Some(reason),
        }
        let mut events = vec![changed(model)];
        self.stop_replicas(vec![run], &mut events);
        Ok(events)
    }

    /// Starts missing replicas and stops surplus replicas. Returns `None` if the release should have no replicas.
    fn reconcile_replicas(
        &mut self,
        tenant: &TenantName,
        release: &mut Release,
        events: &mut Vec<Event>,
    ) -> Option<ReplicaSets> {
        let time_us = self.time_us;
        self.remove_ended_replicas(release);
        if release.phase.needs_replicas() && release.unready_ends >= MAX_STARTUP_FAILURES {
            let is_new = release.phase == ReleasePhase::Starting;
            if is_new {
                let last = release.failure.take().unwrap_or_default();
                release.fail(
                    format!("{MAX_STARTUP_FAILURES} replicas in a row ended before they were ready; the last {last}"),
                    time_us,
                );
            }
        }
        let replica_sets = self.replica_sets(release);
        if !release.phase.needs_replicas() {
            let all: Vec<RunId> = release.runs.iter().copied().collect();
            self.stop_replicas(all, events);
            if release.phase == ReleasePhase::Retiring && release.runs.is_empty() {
                release.enter(ReleasePhase::Retired, time_us);
            }
            return None;
        }
        let desired = release.replicas as usize;
        let current = replica_sets.ready.len() + replica_sets.starting.len();
        for _ in current..desired {
            // Back off after start-up failures, as for a failed run.
            let wait_ms = match release.unready_ends {
                0 => 0,
                ends => self.policy.retry.wait_ms(ends),
            };
            let held_until_us = (wait_ms > 0).then(|| time_us.saturating_add(wait_ms * 1000));
            match self.create_release_run(release.replica(), tenant, release, held_until_us) {
                Ok((run, event)) => {
                    release.runs.insert(run);
                    events.push(event);
                }
                Err(reason) => {
                    // The new replica was rejected, for example because a budget has run out. Fail the release if it
                    // is still starting. Otherwise only record the reason.
                    if release.phase == ReleasePhase::Starting {
                        release.fail(reason, time_us);
                        return None;
                    }
                    release.failure = Some(reason);
                    break;
                }
            }
        }
        if current > desired {
            // Stop unready replicas first.
            let starting = replica_sets.starting.iter().rev().copied();
            let surplus: Vec<RunId> = starting
                .chain(self.scale_down_order(&replica_sets.ready))
                .take(current - desired)
                .collect();
            self.stop_replicas(surplus, events);
        }
        if replica_sets.ready.len() >= desired {
            self.stop_replicas(replica_sets.draining.iter().copied().collect(), events);
        }
        Some(replica_sets)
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
            } else if run.cancelled.is_none() {
                release.unready_ends += 1;
                let last = run.last_attempt().and_then(|attempt| attempt.end.as_ref());
                release.failure = last
                    .or(run.prefetch_failure.as_deref())
                    .map(RankEnd::describe);
            }
        }
        // One ready replica does not show that a service can start: a command with a fixed port starts once per node.
        let needed = release
            .spec
            .service()
            .map_or(1, |_| release.replicas as usize);
        if release
            .runs
            .iter()
            .filter(|run| self.is_replica_ready(**run))
            .count()
            >= needed
        {
            release.unready_ends = 0;
            if release.phase.needs_replicas() {
                release.failure = None;
            }
        }
    }

    fn replica_sets(&self, release: &Release) -> ReplicaSets {
        let mut replica_sets = ReplicaSets {
            ready: BTreeSet::new(),
            starting: BTreeSet::new(),
            draining: BTreeSet::new(),
        };
        for id in &release.runs {
            let Some(run) = self.runs.get(id) else {
                continue;
            };
            let attempt = run.last_attempt().filter(|_| run.phase == RunPhase::Active);
            let is_cancelled = run.cancelled.is_some();
            let is_draining = attempt.is_some_and(|attempt| {
                let mut members = attempt.members.iter();
                members.any(|member| self.is_on_draining_node(member))
            });
            if is_cancelled {
                continue;
            }
            let set = if is_draining {
                &mut replica_sets.draining
            } else if self.is_replica_ready(*id) {
                &mut replica_sets.ready
            } else {
                &mut replica_sets.starting
            };
            set.insert(*id);
        }
        replica_sets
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

    fn create_release_run(
        &mut self,
        spec: WorkloadSpec,
        tenant: &TenantName,
        release: &Release,
        held_until_us: Option<u64>,
    ) -> Result<(RunId, Event), String> {
        // Repeat admission, because policies and budgets may have changed since the release was requested.
        let admitted = self
            .admit(tenant, None, spec)
            .map_err(|rejection| rejection.message)?;
        let run = self.new_run(Arc::new(admitted.spec), tenant, &release.by, None);
        if let Some(run) = self.runs.get_mut(&run) {
            run.held_until_us = held_until_us;
            run.home = release.requester_tenant(tenant);
        }
        self.queue(run);
        let event = Event::RunQueued {
            run,
            again: false,
            warnings: admitted.warnings,
        };
        Ok((run, event))
    }

    fn stop_replicas(&mut self, runs: Vec<RunId>, events: &mut Vec<Event>) {
        for id in runs {
            let Some(run) = self.runs.get_mut(&id).filter(|run| run.cancelled.is_none()) else {
                continue;
            };
            let cancellation = Cancellation {
                by: DEPLOYMENT.to_owned(),
                reason: None,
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
    }
}

/// Routes all production traffic to `version`, and retires the previous version gracefully.
fn cut_over(deployment: &mut Deployment, version: u64, at_us: u64) {
    let before = deployment.production.replace(version);
    if let Some(before) = before.filter(|before| *before != version) {
        deployment.previous = Some(before);
        if let Some(release) = deployment.releases.get_mut(&before)
            && !release.phase.is_ended()
        {
            release.enter(ReleasePhase::Retiring, at_us);
        }
    }
    if let Some(release) = deployment.releases.get_mut(&version) {
        release.canary_percent = 0;
        release.is_rollback = false;
        release.enter(ReleasePhase::Serving, at_us);
    }
}

/// Returns the result of a validation run, or `None` if it has not ended.
fn validation_result(run: &Run) -> Option<Result<(), String>> {
    let RunPhase::Ended { outcome, .. } = &run.phase else {
        return None;
    };
    Some(match outcome {
        RunOutcome::Succeeded => Ok(()),
        RunOutcome::Cancelled => Err(format!("its validation, {}, was cancelled", run.id)),
        RunOutcome::Failed => {
            let end = run.last_attempt().and_then(|attempt| attempt.end.as_ref());
            let description = end.map(RankEnd::describe).unwrap_or_default();
            Err(format!(
                "its validation, {}, {description}; see why with: platform logs {}",
                run.id, run.id
            ))
        }
    })
}
