//! What releases do by themselves: try the model, start replicas, take over the traffic, make room.
//!
//! Takes no hints. After every entry that touched a run of a deployment, or the deployment itself, each of its
//! releases is looked at as it is now and moved on by what it lacks. So whatever was half done when a leader
//! died is done by the next entry, and a step that is due twice is done once.

use super::rules::changed;
use super::types::{CANARY_WEIGHTS_PERCENT, Deployment, Release, ReleasePhase};
use crate::audit::{self, Record};
use crate::nodes::NodeCondition;
use crate::runs::{Cancellation, Member, MemberEnd, Run, RunOutcome, RunPhase, StopReason};
use crate::state::{Event, Outcome, State};
use coordinator_admission::releases::Goal;
use platform_spec::{ModelName, RunId, TenantName, WorkloadSpec};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Replicas in a row that may end before any was ready: after that the model is at fault.
const MOST_UNREADY_ENDS: u32 = 3;
/// Who stops replicas that are not wanted any more.
const DEPLOYMENT: &str = "its deployment";

/// What a release lacks or has too much of.
struct Standing {
    /// Replicas that take requests, on nodes that stay.
    ready: BTreeSet<RunId>,
    /// Others that are on their way there.
    coming: BTreeSet<RunId>,
    /// On nodes that are drained: they serve until others do.
    leaving: BTreeSet<RunId>,
}

impl State {
    /// Moves on every release that these events concern, and adds what came of it.
    pub(crate) fn follow_runs(&mut self, events: &mut Vec<Event>) {
        if self.deployments.is_empty() {
            return;
        }
        let mut looked_at = 0;
        let mut concerned = BTreeSet::new();
        loop {
            for event in &events[looked_at..] {
                self.note_concerned(event, &mut concerned);
            }
            looked_at = events.len();
            let Some(model) = concerned.pop_first() else {
                return;
            };
            events.extend(self.advance(&model));
        }
    }

    fn note_concerned(&self, event: &Event, concerned: &mut BTreeSet<ModelName>) {
        let of_run = |run: &RunId| {
            let spec = &self.runs.get(run)?.spec;
            spec.serving?;
            ModelName::new(spec.model.as_deref()?).ok()
        };
        match event {
            Event::RunEnded { run } | Event::RunQueued { run, .. } | Event::RunPlaced { run } => {
                concerned.extend(of_run(run));
            }
            Event::MemberChanged { key, .. } => concerned.extend(of_run(&key.run)),
            Event::NodeChanged { node } => {
                let members = self
                    .nodes
                    .get(node)
                    .into_iter()
                    .flat_map(|node| &node.members);
                concerned.extend(members.filter_map(|key| of_run(&key.run)));
            }
            // Told by whoever asked for the change. What follows from it tells of itself below.
            Event::DeploymentChanged { model, .. } => {
                concerned.insert(model.clone());
            }
            _ => {}
        }
    }

    /// Looks at every release of a model once. Tells of a change only where there is one, so that this ends.
    fn advance(&mut self, model: &ModelName) -> Vec<Event> {
        // Taken out while runs are made and stopped, which looks at all the rest of the state.
        let Some(mut deployment) = self.deployments.remove(model) else {
            return Vec::new();
        };
        let before = deployment.clone();
        let mut events = Vec::new();
        let versions: Vec<u64> = deployment.releases.keys().copied().collect();
        for version in versions {
            self.advance_release(&mut deployment, version, &mut events);
        }
        let has_changed = deployment != before;
        if has_changed {
            self.audit_steps(&before, &deployment);
        }
        self.deployments.insert(model.clone(), deployment);
        // Also where a replica has become ready, which stands in its run alone.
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
                let detail = if self.audits_records() {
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
                    audit::release(&after.model, *version),
                    detail,
                );
            }
        }
    }

    fn advance_release(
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
                    let made = self.make_run(release.spec.validation(), &tenant, release, None);
                    match made {
                        Ok((run, event)) => {
                            release.validation = Some(run);
                            events.push(event);
                        }
                        Err(why) => release.fail(why, time_us),
                    }
                }
                Some(run) => match validated(run) {
                    None => {}
                    Some(Ok(()))
                        if release.spec.request.awaits_measure
                            && release.measured_mib.is_none() => {}
                    Some(Ok(())) => release.enter(ReleasePhase::Starting, time_us),
                    Some(Err(why)) => release.fail(why, time_us),
                },
            }
        }
        let Some(standing) = self.tend_replicas(&tenant, release, events) else {
            return;
        };
        let is_ready = standing.ready.len() >= release.replicas as usize;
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

    /// Brings a staged release into production: at once where nothing is there that it could do worse than,
    /// else with a part of the requests first.
    fn promote(&self, deployment: &mut Deployment, version: u64) {
        let rival = deployment
            .production
            .filter(|production| *production != version)
            .and_then(|production| deployment.releases.get(&production));
        let has_rival = rival.is_some_and(|rival| {
            rival.phase == ReleasePhase::Serving && rival.runs.iter().any(|run| self.is_ready(*run))
        });
        let time_us = self.time_us;
        let Some(release) = deployment.releases.get_mut(&version) else {
            return;
        };
        let goes_at_once = release.is_rollback || release.spec.request.bypass_pipeline;
        if has_rival && !goes_at_once {
            release.canary_percent = CANARY_WEIGHTS_PERCENT[0];
            release.enter(ReleasePhase::Promoting, time_us);
        } else {
            take_over(deployment, version, time_us);
        }
    }

    /// How much memory a release was tried with; what was said first counts.
    pub(super) fn note_memory(
        &mut self,
        model: &ModelName,
        version: u64,
        memory_mib: u64,
    ) -> Outcome {
        let release = self.release_mut(model, version)?;
        if release.phase != ReleasePhase::Validating || release.measured_mib.is_some() {
            return Ok(Vec::new());
        }
        release.measured_mib = Some(memory_mib);
        Ok(vec![changed(model)])
    }

    /// Releases that were tried, and whose replicas wait to hear with how much memory; with the run that tried them.
    pub fn unmeasured(&self) -> impl Iterator<Item = (&ModelName, u64, RunId)> {
        let releases = self.deployments.values().flat_map(|deployment| {
            let releases = deployment.releases.iter();
            releases.map(|(version, release)| (&deployment.model, *version, release))
        });
        releases.filter_map(|(model, version, release)| {
            let awaits = release.phase == ReleasePhase::Validating
                && release.spec.request.awaits_measure
                && release.measured_mib.is_none();
            let run = self.runs.get(&release.validation.filter(|_| awaits)?)?;
            validated(run)?.ok().map(|()| (model, version, run.id))
        })
    }

    /// A release on trial goes on to its next part of the traffic, or is given up.
    pub(super) fn judge_canary(
        &mut self,
        model: &ModelName,
        version: u64,
        canary_percent: u32,
        is_good: bool,
        seen: &str,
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
                format!("with {canary_percent} % of the requests {seen}"),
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
            None => take_over(deployment, version, time_us),
        }
        vec![changed(model)]
    }

    /// Starts replicas that are missing and stops those that are too many. `None` where none are wanted.
    fn tend_replicas(
        &mut self,
        tenant: &TenantName,
        release: &mut Release,
        events: &mut Vec<Event>,
    ) -> Option<Standing> {
        let time_us = self.time_us;
        self.forget_ended(release);
        if release.phase.wants_replicas() && release.unready_ends >= MOST_UNREADY_ENDS {
            let is_new = release.phase == ReleasePhase::Starting;
            if is_new {
                let last = release.failure.take().unwrap_or_default();
                release.fail(
                    format!("{MOST_UNREADY_ENDS} replicas in a row ended before they were ready; the last {last}"),
                    time_us,
                );
            }
        }
        let standing = self.standing(release);
        if !release.phase.wants_replicas() {
            let all: Vec<RunId> = release.runs.iter().copied().collect();
            self.stop_replicas(all, events);
            if release.phase == ReleasePhase::Retiring && release.runs.is_empty() {
                release.enter(ReleasePhase::Retired, time_us);
            }
            return None;
        }
        let wanted = release.replicas as usize;
        let there = standing.ready.len() + standing.coming.len();
        for _ in there..wanted {
            // One that failed before it was ready is given time, as a failed run is.
            let wait_ms = match release.unready_ends {
                0 => 0,
                ends => self.policy.retry.wait_ms(ends),
            };
            let held_until_us = (wait_ms > 0).then(|| time_us.saturating_add(wait_ms * 1000));
            match self.make_run(release.replica(), tenant, release, held_until_us) {
                Ok((run, event)) => {
                    release.runs.insert(run);
                    events.push(event);
                }
                Err(why) => {
                    // What was admitted once may be refused later: a cap was lowered, a budget is spent.
                    if release.phase == ReleasePhase::Starting {
                        release.fail(why, time_us);
                        return None;
                    }
                    release.failure = Some(why);
                    break;
                }
            }
        }
        if there > wanted {
            // Those that do not answer yet go first.
            let coming = standing.coming.iter().rev().copied();
            let spare: Vec<RunId> = coming
                .chain(self.scale_down_order(&standing.ready))
                .take(there - wanted)
                .collect();
            self.stop_replicas(spare, events);
        }
        if standing.ready.len() >= wanted {
            self.stop_replicas(standing.leaving.iter().copied().collect(), events);
        }
        Some(standing)
    }

    /// Takes ended replicas out of a release, and counts those that never were ready.
    fn forget_ended(&self, release: &mut Release) {
        let ended: Vec<RunId> = release
            .runs
            .iter()
            .filter(|run| self.runs.get(run).is_none_or(Run::is_ended))
            .copied()
            .collect();
        for id in ended {
            release.runs.remove(&id);
            let Some(run) = self.runs.get(&id) else {
                continue;
            };
            let members = run.attempts.iter().flat_map(|attempt| &attempt.members);
            if members.clone().any(|member| member.ready_us.is_some()) {
                release.unready_ends = 0;
            } else if run.cancelled.is_none() {
                release.unready_ends += 1;
                let last = run.last_attempt().and_then(|attempt| attempt.end.as_ref());
                release.failure = last.map(MemberEnd::words);
            }
        }
        if release.runs.iter().any(|run| self.is_ready(*run)) {
            release.unready_ends = 0;
            if release.phase.wants_replicas() {
                release.failure = None;
            }
        }
    }

    fn standing(&self, release: &Release) -> Standing {
        let mut standing = Standing {
            ready: BTreeSet::new(),
            coming: BTreeSet::new(),
            leaving: BTreeSet::new(),
        };
        for id in &release.runs {
            let Some(run) = self.runs.get(id) else {
                continue;
            };
            let attempt = run.last_attempt().filter(|_| run.phase == RunPhase::Active);
            let is_cancelled = run.cancelled.is_some();
            let is_on_leaving_node = attempt.is_some_and(|attempt| {
                let mut members = attempt.members.iter();
                members.any(|member| self.is_drained(member))
            });
            if is_cancelled {
                continue;
            }
            let place = if is_on_leaving_node {
                &mut standing.leaving
            } else if self.is_ready(*id) {
                &mut standing.ready
            } else {
                &mut standing.coming
            };
            place.insert(*id);
        }
        standing
    }

    pub(super) fn is_drained(&self, member: &Member) -> bool {
        let node = self.nodes.get(&member.node);
        node.is_some_and(|node| matches!(node.condition, NodeCondition::Draining { .. }))
    }

    /// Whether a replica takes requests.
    pub fn is_ready(&self, run: RunId) -> bool {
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

    fn make_run(
        &mut self,
        spec: WorkloadSpec,
        tenant: &TenantName,
        release: &Release,
        held_until_us: Option<u64>,
    ) -> Result<(RunId, Event), String> {
        // Admitted anew: policies and budgets may have changed since it was asked for.
        let admitted = self
            .admit(tenant, None, spec)
            .map_err(|refusal| refusal.message)?;
        let run = self.new_run(Arc::new(admitted.spec), tenant, &release.by, None);
        if let Some(run) = self.runs.get_mut(&run) {
            run.held_until_us = held_until_us;
            run.home = release.home(tenant);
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
                self.end_waiting(id, cancellation);
                events.push(Event::RunEnded { run: id });
                events.extend(self.after_end(id));
            }
        }
    }
}

impl Release {
    fn fail(&mut self, why: String, at_us: u64) {
        self.failure = Some(why);
        self.canary_percent = 0;
        self.enter(ReleasePhase::Failed, at_us);
    }
}

/// A release has all requests from now on, and whatever had them before finishes what it has begun.
fn take_over(deployment: &mut Deployment, version: u64, at_us: u64) {
    let before = deployment.production.replace(version);
    if let Some(before) = before.filter(|before| *before != version) {
        deployment.previous = Some(before);
        if let Some(release) = deployment.releases.get_mut(&before)
            && !release.phase.is_over()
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

/// What a run that tried a model has found; `None`: it has not ended.
fn validated(run: &Run) -> Option<Result<(), String>> {
    let RunPhase::Ended { outcome, .. } = &run.phase else {
        return None;
    };
    Some(match outcome {
        RunOutcome::Succeeded => Ok(()),
        RunOutcome::Cancelled => Err(format!("its validation, {}, was cancelled", run.id)),
        RunOutcome::Failed => {
            let end = run.last_attempt().and_then(|attempt| attempt.end.as_ref());
            let words = end.map(MemberEnd::words).unwrap_or_default();
            Err(format!(
                "its validation, {}, {words}; see why with: platform logs {}",
                run.id, run.id
            ))
        }
    })
}
