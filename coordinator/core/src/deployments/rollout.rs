//! Reconciles releases: validates the model, starts replicas, shifts traffic and retires old versions.
//!
//! Reconciliation is level-triggered and idempotent. After every entry it compares what each deployment has with what it
//! needs, so it does not depend on why they differ (I15).

use super::rules::changed;
use super::types::{CANARY_WEIGHTS_PERCENT, Deployment, FINAL_STEP_PERCENT, Release, ReleasePhase};
use crate::audit::{self, Record};
use crate::runs::{RankEnd, Run, RunOutcome, RunPhase};
use crate::state::{ApplyResult, Event, State};
use coordinator_admission::releases::Goal;
use platform_spec::{ModelName, PRODUCTION_LEVEL, PROVISIONING_LEVEL, RunId};
use std::collections::BTreeSet;

/// How long a new version waits for production to come back from a fault, before it takes over without a canary.
const RECOVERY_WAIT_US: u64 = 60_000_000;

impl State {
    /// Reconciles the deployments until none changes, and appends the resulting events.
    pub(crate) fn reconcile_deployments(&mut self, events: &mut Vec<Event>) {
        self.end_finished_moves();
        if self.deployments.is_empty() {
            return;
        }
        let mut pending = BTreeSet::new();
        if self.rules >= PRODUCTION_LEVEL {
            let unsettled = self
                .deployments
                .values()
                .filter(|deployment| !self.is_settled(deployment));
            pending.extend(unsettled.map(|deployment| deployment.model.clone()));
        }

        let mut processed = 0;
        loop {
            let mut affected = BTreeSet::new();
            for event in &events[processed..] {
                self.collect_affected_models(event, &mut affected);
            }
            processed = events.len();
            // Routes also depend on the readiness of runs, so they can change while the deployment does not.
            if affected
                .iter()
                .any(|model| self.deployments.contains_key(model))
            {
                self.routes_index = self.index;
            }

            pending.append(&mut affected);
            let Some(model) = pending.pop_first() else {
                return;
            };
            events.extend(self.reconcile_deployment(&model));
        }
    }

    /// Whether no rollout is in progress, and each release has exactly its replicas, all ready and staying.
    fn is_settled(&self, deployment: &Deployment) -> bool {
        let has_its_replicas = |release: &Release| {
            release.runs.len() == release.replicas as usize
                && self.replica_sets(release).ready.len() == release.runs.len()
                && self.stopping_budget(&deployment.tenant, release).is_none()
        };
        deployment
            .releases
            .values()
            .all(|release| match release.phase {
                ReleasePhase::Serving => {
                    release.established_replicas == Some(release.replicas)
                        && has_its_replicas(release)
                }
                ReleasePhase::Staged => release.goal == Goal::Staging && has_its_replicas(release),
                ReleasePhase::AwaitingApproval | ReleasePhase::Retired | ReleasePhase::Failed => {
                    release.runs.is_empty()
                }
                ReleasePhase::Validating
                | ReleasePhase::Starting
                | ReleasePhase::Promoting
                | ReleasePhase::Retiring => false,
            })
    }

    /// Finds the deployments whose routes an event may have changed.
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
            Event::RunStopping { run } if self.rules >= PRODUCTION_LEVEL => {
                affected.extend(model_of(run))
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
        if self.rules >= PRODUCTION_LEVEL {
            self.track_outage(&mut deployment);
        }

        let has_changed = deployment != before;
        if has_changed {
            self.audit_steps(&before, &deployment);
        }
        self.deployments.insert(model.clone(), deployment);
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
        let old_runs = deployment
            .production_release()
            .into_iter()
            .flat_map(|old| &old.runs);
        let is_freed = old_runs
            .filter_map(|id| self.runs.get(id))
            .all(|run| run.cancelled.is_none());
        let Some(release) = deployment.releases.get_mut(&version) else {
            return;
        };
        if is_freed && let Some(update) = &mut release.rolling_update {
            update.freed_us.get_or_insert(time_us);
        }

        if release.phase == ReleasePhase::Validating {
            match release.validation.and_then(|run| self.runs.get(&run)) {
                None => match self.admit(&tenant, None, release.spec.validation()) {
                    Ok(admitted) => {
                        release.validation =
                            Some(self.queue_release_run(admitted, &tenant, release, None, events))
                    }
                    Err(rejection) => release.fail(rejection.message, time_us),
                },
                Some(run) => match validation_result(run) {
                    None => {}
                    Some(Ok(()))
                        if release.spec.request.awaits_measure
                            && release.measured_mib.is_none() =>
                    {
                        // No run of this release claims the freed quota meanwhile, so production takes it back.
                        release.rolling_update = None;
                    }
                    Some(Ok(())) => release.enter(ReleasePhase::Starting, time_us),
                    Some(Err(reason)) => release.fail(reason, time_us),
                },
            }
        }
        if release.phase == ReleasePhase::Retiring && self.rules >= PROVISIONING_LEVEL {
            self.stop_replicas(Vec::from_iter(release.validation), events);
        }

        if let Some(ready) = self.reconcile_replicas(deployment, version, events) {
            self.advance(deployment, version, ready);
        }
    }

    /// Moves a release towards production as far as its `ready` replicas allow.
    fn advance(&self, deployment: &mut Deployment, version: u64, ready: u32) {
        let time_us = self.time_us;
        let old_ready = deployment
            .production_release()
            .map_or(0, |old| self.ready_replicas(old));
        let Some(release) = deployment.releases.get_mut(&version) else {
            return;
        };

        let is_complete = ready >= release.replicas;
        let serving = self.ready_replicas(release);
        if let Some(update) = &mut release.rolling_update {
            update.max_percent = (100 * serving)
                .checked_div(serving + old_ready)
                .unwrap_or(0);
        }
        if release.phase == ReleasePhase::Promoting && release.canary_percent == FINAL_STEP_PERCENT
        {
            if !release.is_paused && is_complete {
                cut_over(deployment, version, time_us);
            }
            return;
        }

        let is_ready = is_complete || (ready > 0 && release.rolling_update.is_some());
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
        let down_us = deployment
            .outage
            .map_or(0, |outage| self.time_us - outage.since_us);
        let is_recovering = self.rules >= PRODUCTION_LEVEL
            && down_us < RECOVERY_WAIT_US
            && incumbent.is_some_and(|incumbent| {
                !incumbent.runs.is_empty() && !incumbent.is_crash_looping()
            });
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
        } else if skips_canary || !is_recovering {
            finish_rollout(deployment, version, time_us);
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
                && canary_percent != FINAL_STEP_PERCENT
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
            None => finish_rollout(deployment, version, time_us),
        }
        vec![changed(model)]
    }
}

/// Cuts over to `version`, or in a rolling update begins to exchange the remaining replicas.
fn finish_rollout(deployment: &mut Deployment, version: u64, at_us: u64) {
    match deployment.releases.get_mut(&version) {
        Some(release) if release.rolling_update.is_some() => {
            release.canary_percent = FINAL_STEP_PERCENT;
            release.enter(ReleasePhase::Promoting, at_us);
        }
        _ => cut_over(deployment, version, at_us),
    }
}

/// Routes all production traffic to `version`, and retires the previous version gracefully.
pub(super) fn cut_over(deployment: &mut Deployment, version: u64, at_us: u64) {
    for release in deployment.releases.values_mut() {
        release.rolling_update = None;
    }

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
