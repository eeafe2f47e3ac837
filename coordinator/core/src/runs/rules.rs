//! Submits, cancels, requeues and ends runs.

use super::{
    Attempt, Cancellation, EndKind, MAX_LOSSES, RankEnd, Run, RunOutcome, RunPhase, StopReason,
};
use crate::state::{ApplyResult, Event, State, index_preemptible};
use coordinator_admission::runs::{self, AdmittedRun};
use coordinator_admission::{Rejection, RejectionKind};
use platform_spec::{
    ArrayElement, CHECKPOINTS_LEVEL, RankPhase, Role, RunId, Submission, TenantName, UserName,
    WorkloadSpec, has_tenant,
};
use std::sync::Arc;

/// Returns the submitter's tenant if the run is charged to a different tenant. Always `None` for old log entries whose
/// actor has no tenant, so that they replay unchanged.
pub(crate) fn home_tenant(
    actor: &str,
    own: &TenantName,
    charged: &TenantName,
) -> Option<TenantName> {
    (has_tenant(actor) && own != charged).then(|| own.clone())
}

impl State {
    /// Checks whether a submitter with `role` may run `spec` at `tenant`'s expense. Does not change the state.
    pub fn admit(
        &self,
        tenant: &TenantName,
        role: Option<Role>,
        spec: WorkloadSpec,
    ) -> Result<AdmittedRun, Rejection> {
        let mut admitted = runs::resolve(self.admission_context(tenant)?.with_role(role), spec)?;
        self.check_dependencies(&admitted.spec.after, tenant)?;
        self.check_secrets(&admitted.spec.secrets, tenant)?;
        if let Some(exceeded) = self.exceeded_token_limit(&admitted.spec, |_| 0) {
            return Err(exceeded.rejection());
        }
        admitted
            .warnings
            .extend(self.check_tag_owners(tenant, &admitted.spec)?);
        if let Some(rejection) = self.budget_rejection(tenant, &admitted.spec) {
            return Err(rejection);
        }
        let warnings = self.budget_warnings(tenant, &admitted.spec);
        admitted.warnings.extend(warnings);
        admitted
            .warnings
            .extend(self.host_share_warning(tenant, &admitted.spec));
        Ok(admitted)
    }

    pub(crate) fn submit(
        &mut self,
        spec: &WorkloadSpec,
        tenant: &TenantName,
        user: &UserName,
        role: Option<Role>,
        actor: &str,
    ) -> ApplyResult {
        let charged = spec.tenant.clone().unwrap_or_else(|| tenant.clone());
        let admitted = self.admit(&charged, role, spec.clone())?;
        let spec = Arc::new(admitted.spec);
        let warnings = admitted.warnings;
        let run = self.new_run(spec.clone(), &charged, user, None);
        self.set_home_tenant(run, home_tenant(actor, tenant, &charged));
        if self.register_dependent(Submission::Run(run), &spec) {
            return Ok(vec![Event::RunHeld { run, warnings }]);
        }
        self.queue(run);
        Ok(vec![Event::RunQueued {
            run,
            again: false,
            warnings,
        }])
    }

    /// Creates a run in phase `Held`, which means that it is not in the scheduler's queue yet.
    pub(crate) fn new_run(
        &mut self,
        spec: Arc<WorkloadSpec>,
        tenant: &TenantName,
        user: &UserName,
        element: Option<ArrayElement>,
    ) -> RunId {
        let spec = self.with_spender(spec, tenant, user);
        let predicted_ms = self.history.predict_ms(user, &spec);
        let id = RunId(self.next_run);
        self.next_run += 1;
        if let Some(name) = &spec.launch.pipeline {
            self.pipelines.get_or_create(id, name);
        }
        let run = Run {
            id,
            spec,
            tenant: tenant.clone(),
            user: user.clone(),
            submitted_us: self.time_us,
            phase: RunPhase::Held,
            attempts: Vec::new(),
            failures: 0,
            losses: 0,
            cancelled: None,
            has_claim: false,
            held_until_us: None,
            predicted_ms,
            element: element.map(Box::new),
            justification: None,
            home: None,
            prefetch: None,
            prefetch_failure: None,
            warnings: Vec::new(),
            hold: None,
        };
        self.live.insert(id);
        self.runs.insert(id, run);
        self.arm_start_deadline(id);
        id
    }

    pub(crate) fn set_home_tenant(&mut self, id: RunId, home: Option<TenantName>) {
        if let Some(run) = self.runs.get_mut(&id) {
            run.home = home;
        }
    }

    pub(crate) fn queue(&mut self, id: RunId) {
        if self.runs.get(&id).is_some_and(|run| run.hold.is_some()) {
            self.move_to_held(id);
            self.fill_array_slots(id);
            return;
        }

        // A run that was preempted or has a retry delay usually returns to the node that has its data.
        let needs_prefetch = self.runs.get(&id).is_some_and(|run| {
            run.held_until_us.is_none()
                && run.stop_reason().and_then(StopReason::preemptor).is_none()
                && self.needs_prefetch(run)
        });
        if let Some(run) = self.runs.get_mut(&id) {
            run.prefetch = needs_prefetch.then(Box::default);
            run.phase = RunPhase::Queued;
            self.enqueue(id);
        }
    }

    /// Cancels a held or queued run, without emitting events or updating the runs that depend on it.
    pub(crate) fn cancel_waiting(&mut self, id: RunId, cancellation: Cancellation) {
        self.dequeue(id);
        let time_us = self.time_us;
        let Some(run) = self.runs.get_mut(&id) else {
            return;
        };
        run.cancelled = Some(cancellation);
        run.prefetch = None;
        run.hold = None;
        run.phase = RunPhase::Ended {
            outcome: RunOutcome::Cancelled,
            at_us: time_us,
        };
        self.live.remove(&id);
    }

    /// Queues the next element of the run's array, and updates the runs that depend on the run or its array.
    pub(crate) fn on_run_ended(&mut self, id: RunId) -> Vec<Event> {
        let (mut events, array) = self.on_element_ended(id);
        let mut ended = vec![Submission::Run(id)];
        ended.extend(array.map(Submission::Array));
        events.extend(self.resolve_dependents(ended));
        events
    }

    pub(crate) fn cancel(&mut self, id: RunId, by: &str, reason: Option<String>) -> ApplyResult {
        let Some(run) = self.runs.get_mut(&id) else {
            return Err(absent_run(self, id));
        };
        match run.phase {
            RunPhase::Ended { .. } => Err(already_ended(id)),
            RunPhase::Held | RunPhase::Queued => {
                let spec = run.spec.clone();
                let by = by.to_owned();
                self.cancel_waiting(id, Cancellation { by, reason });
                self.unregister_dependent(Submission::Run(id), &spec);
                let mut events = vec![Event::RunEnded { run: id }];
                events.extend(self.on_run_ended(id));
                Ok(events)
            }
            RunPhase::Active => {
                run.cancelled.get_or_insert(Cancellation {
                    by: by.to_owned(),
                    reason,
                });
                Ok(self.stop_attempt(id, StopReason::Cancelled))
            }
        }
    }

    /// Emits the event for a `platform exec` session if the rank is running. The API layer handles authorization.
    pub(crate) fn record_exec(&mut self, id: RunId, member: u32) -> ApplyResult {
        let Some(run) = self.runs.get(&id) else {
            return Err(absent_run(self, id));
        };
        let members = run
            .last_attempt()
            .map_or(&[][..], |attempt| &attempt.members);
        let phase = members.get(member as usize).map(|member| member.phase);
        match phase.filter(|_| run.phase == RunPhase::Active) {
            Some(RankPhase::Running) => Ok(vec![Event::RunEntered { run: id }]),
            None if run.phase == RunPhase::Active => Err(Rejection::new(
                RejectionKind::NotFound,
                format!("{id} has no rank {member}"),
            )
            .allowed(format!("0 to {}", members.len().saturating_sub(1)))),
            _ => Err(
                Rejection::new(RejectionKind::Conflict, format!("{id} is not running"))
                    .hint(format!("see its status with: platform runs show {id}")),
            ),
        }
    }

    /// Marks the last attempt as stopping. If it is already stopping, only a cancellation replaces the stop reason.
    pub(crate) fn stop_attempt(&mut self, id: RunId, reason: StopReason) -> Vec<Event> {
        let Some(attempt) = self
            .runs
            .get_mut(&id)
            .and_then(|run| run.attempts.last_mut())
        else {
            return Vec::new();
        };
        if attempt.is_ended() || (attempt.stopping.is_some() && reason != StopReason::Cancelled) {
            return Vec::new();
        }
        attempt.stopping = Some(reason);
        let held = attempt.held_milli();
        if let Some(run) = self.runs.get(&id)
            && let Some(pool) = run.last_pool().cloned()
        {
            let tenant = run.tenant.clone();
            self.mark_stopping(id, &tenant, &pool, held);
        }
        self.mark_end_time_changed(id);
        vec![Event::RunStopping { run: id }]
    }

    /// Ends or requeues a run once all ranks of its attempt have released their resources.
    pub(crate) fn finish_attempt(&mut self, id: RunId) -> Vec<Event> {
        let time_us = self.time_us;
        let retry = self.policy.retry.clone();
        let Some(run) = self.runs.get_mut(&id) else {
            return Vec::new();
        };
        let was_bound_by_total = run.is_bound_by_total();
        let Some(attempt) = run.attempts.last_mut() else {
            return Vec::new();
        };
        let ends = attempt.members.iter().filter_map(|one| one.released_us);
        let ended_us = ends.max().unwrap_or(time_us);
        attempt.ended_us = Some(ended_us);
        attempt.started_us = attempt.started_us.map(|at_us| at_us.min(ended_us));
        let end = attempt_end(attempt, self.rules >= CHECKPOINTS_LEVEL);
        let stopping = attempt.stopping.clone();
        attempt.end = Some(end.clone());
        // Pipelines resume where they stopped, so an external kill does not count as a failure.
        let is_killed = matches!(end.kind, EndKind::Signaled { .. }) && !end.kind.is_crash();
        let is_killed_pipeline = is_killed && self.pipelines.runs.contains_key(&id);
        let final_outcome = if run.cancelled.is_some() && !end.kind.is_success() {
            Some(RunOutcome::Cancelled)
        } else if end.kind.is_success() {
            Some(RunOutcome::Succeeded)
        } else if run.expire_total_time_limit(was_bound_by_total) {
            Some(RunOutcome::Failed)
        } else if matches!(stopping, Some(StopReason::Quarantined { .. })) {
            // Retry at once, but count toward `MAX_LOSSES`, so that a program cannot break every GPU in turn.
            run.losses += 1;
            (run.losses > MAX_LOSSES).then_some(RunOutcome::Failed)
        } else if stopping == Some(StopReason::Stalled) {
            run.keeps_stalling().then_some(RunOutcome::Failed)
        } else if stopping.is_some_and(|reason| reason.is_platform_initiated()) {
            // The platform stopped the attempt, so ignore the ranks' exit statuses.
            None
        } else if end.kind.is_loss() || end.kind == EndKind::Stopped || is_killed_pipeline {
            // A stop that no user or operator requested also counts as an infrastructure loss.
            run.losses += 1;
            run.held_until_us = run
                .reconnect_timeout_ms(&end.kind)
                .map(|wait_ms| time_us.saturating_add(wait_ms.saturating_mul(1000)));
            (run.losses > MAX_LOSSES).then_some(RunOutcome::Failed)
        } else {
            run.failures += 1;
            let wait_us = retry.wait_ms(run.failures).saturating_mul(1000);
            run.held_until_us = (wait_us > 0).then(|| time_us.saturating_add(wait_us));
            (run.failures > run.spec.retries).then_some(RunOutcome::Failed)
        };
        index_preemptible(&mut self.derived.preemptible, run, false);
        self.derived.active.remove(&id);
        self.derived.non_preemptible.remove(&id);
        self.derived.without_gpus.remove(&id);
        self.derived.stopping.remove(&id);
        match final_outcome {
            Some(outcome) => {
                run.held_until_us = None;
                run.hold = None;
                self.history.record(run, &outcome);
                run.phase = RunPhase::Ended {
                    outcome,
                    at_us: ended_us,
                };
                self.live.remove(&id);
                let mut events = vec![Event::RunEnded { run: id }];
                events.extend(self.on_run_ended(id));
                events
            }
            None => {
                self.queue(id);
                vec![Event::RunQueued {
                    run: id,
                    again: true,
                    warnings: Vec::new(),
                }]
            }
        }
    }
}

/// Picks an attempt's exit status from its ranks. Precedence: an infrastructure failure (it breaks the other ranks'
/// connections, often before it is detected), a workload failure (the reason the other ranks were stopped), a stop,
/// then success. Ties go to the rank that ended first if `is_by_time`, otherwise to the lowest rank.
fn attempt_end(attempt: &Attempt, is_by_time: bool) -> RankEnd {
    let mut members: Vec<_> = attempt.members.iter().collect();
    if is_by_time {
        members.sort_by_key(|member| member.released_us);
    }
    let ends = || members.iter().filter_map(|member| member.end.as_ref());
    ends()
        .find(|end| end.kind.is_loss())
        .or_else(|| ends().find(|end| !end.kind.is_success() && end.kind != EndKind::Stopped))
        .or_else(|| ends().find(|end| !end.kind.is_success()))
        .cloned()
        .unwrap_or(RankEnd {
            kind: EndKind::Exited { code: 0 },
            message: String::new(),
        })
}

pub(super) fn already_ended(id: RunId) -> Rejection {
    Rejection::new(RejectionKind::Conflict, format!("{id} has already ended"))
        .hint(format!("see the result with: platform runs show {id}"))
}

pub(crate) fn absent_run(state: &State, id: RunId) -> Rejection {
    if state.is_archived(id) {
        return already_ended(id);
    }
    Rejection::new(RejectionKind::NotFound, format!("{id} does not exist"))
        .hint("see the runs with: platform runs list")
}
