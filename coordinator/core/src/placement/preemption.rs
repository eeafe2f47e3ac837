//! Applies planned preemptions, after rechecking that each is allowed and that the run to stop has run long enough.

use super::types::Preemption;
use crate::nodes::fits_now;
use crate::runs::{Run, RunPhase, StopReason};
use crate::state::{Event, State};
use coordinator_admission::quotas::QuotaDimension;
use platform_spec::{CHECKPOINTS_LEVEL, NodeName, RankDemand, RunId, TenantName};
use std::cmp::Ordering;

impl State {
    pub(super) fn preempt_all(&mut self, preemptions: &[Preemption]) -> Vec<Event> {
        preemptions
            .iter()
            .flat_map(
                |preemption| match self.validate_preemption(preemption, self.time_us) {
                    Ok(reason) => {
                        if let Some(preemptor) = self.runs.get_mut(&preemption.claimant) {
                            preemptor.has_claim = true;
                            self.derived.preemptors.insert(preemption.claimant);
                        }
                        self.stop_attempt(preemption.run, reason)
                    }
                    Err(reason) => vec![Event::PreemptionRefused {
                        run: preemption.run,
                        reason,
                    }],
                },
            )
            .collect()
    }

    fn validate_preemption(
        &self,
        preemption: &Preemption,
        now_us: u64,
    ) -> Result<StopReason, String> {
        let find = |id| {
            self.runs
                .get(&id)
                .ok_or_else(|| format!("{id} does not exist"))
        };
        let (victim, preemptor) = (find(preemption.run)?, find(preemption.claimant)?);
        if preemptor.phase != RunPhase::Queued || preemptor.prefetch.is_some() {
            return Err(format!("{} is not queued", preemptor.id));
        }
        if let Some(rejection) = self.budget_rejection(&preemptor.tenant, &preemptor.spec) {
            return Err(rejection.message);
        }
        if let Some(pool) = &preemptor.spec.pool
            && let Some(exceeded) = self.exceeded_usage_limit(preemptor, pool)
        {
            return Err(exceeded.to_string());
        }
        if victim.phase != RunPhase::Active
            || victim.last_attempt().map(|attempt| attempt.number) != Some(preemption.attempt)
        {
            return Err(format!(
                "attempt {} of {} is not active",
                preemption.attempt, victim.id
            ));
        }
        if self.exempt_until_us(victim, preemptor) > now_us {
            return Err(format!(
                "{} has not reached the minimum run time of {} s",
                victim.id,
                self.policy.minimum_run_ms / 1000
            ));
        }
        if self.is_protected_by_reservation(victim, preemptor, now_us) {
            return Err(format!("{} runs in a reservation of its tenant", victim.id));
        }
        match &preemption.moves_to {
            Some(node) => self.validate_move(preemptor, victim, node),
            None => self
                .preemption_reason(preemptor, victim)
                .ok_or_else(|| format!("{} may not preempt {}", preemptor.id, victim.id)),
        }
    }

    fn validate_move(
        &self,
        preemptor: &Run,
        victim: &Run,
        to: &NodeName,
    ) -> Result<StopReason, String> {
        if !self.may_move_for(preemptor, victim) {
            return Err(format!(
                "{} may not be moved for {}",
                victim.id, preemptor.id
            ));
        }
        let has_room = self.nodes.get(to).is_some_and(|node| {
            node.is_ready()
                && node.provisioned.is_none()
                && victim.last_pool() == Some(&node.description.pool)
                && self
                    .node_as_seen_by(node, victim, self.time_us)
                    .is_some_and(|node| fits_now(&node, &self.policy.demand(&victim.spec)).is_ok())
        });
        if !has_room {
            return Err(format!("{to} has no room for {}", victim.id));
        }
        Ok(StopReason::Moved {
            claimant: preemptor.id,
        })
    }

    /// Whether `victim` may be migrated to make room for `preemptor` in a time-sharing pool. The victim must be a
    /// single-node run smaller than one rank of the preemptor, so that two runs cannot keep displacing each other.
    pub fn may_move_for(&self, preemptor: &Run, victim: &Run) -> bool {
        let (preemptor_spec, victim_spec) = (&preemptor.spec, &victim.spec);
        let shares_time = |pool| self.shares_time_across_tenants(pool);
        victim_spec.nodes == 1
            && victim_spec
                .gpu_milli()
                .saturating_mul(preemptor_spec.nodes.into())
                < preemptor_spec.gpu_milli()
            && victim.can_be_preempted()
            && self.may_time_slice(victim)
            && victim_spec.serving.is_none()
            && !preemptor_spec.never_preempts
            && (preemptor.tenant != victim.tenant
                || preemptor_spec.effective_priority() >= victim_spec.effective_priority())
            && preemptor_spec.pool == victim_spec.pool
            && victim_spec.pool.as_ref() == victim.last_pool()
            && preemptor_spec.pool.as_ref().is_some_and(shares_time)
    }

    /// Whether a run may be stopped for time slicing or migration. It must be restartable, or it would lose all its
    /// work.
    fn may_time_slice(&self, run: &Run) -> bool {
        self.rules < CHECKPOINTS_LEVEL || run.is_restartable()
    }

    /// Returns the run that caused the preemption in `reason`, if that run has stayed in the queue since then.
    pub fn waiting_preemptor(&self, reason: &StopReason) -> Option<&Run> {
        self.runs
            .get(&reason.preemptor()?)
            .filter(|preemptor| preemptor.phase == RunPhase::Queued && preemptor.has_claim)
    }

    /// Whether a run is stopping although no preempting run waits for its devices, as after cancellation or eviction.
    pub fn is_stopping_without_preemptor(&self, run: &Run) -> bool {
        run.stop_reason()
            .is_some_and(|reason| self.waiting_preemptor(reason).is_none())
    }

    /// Whether other runs are being preempted to make room for `run`.
    pub fn has_stopping_victims(&self, run: RunId) -> bool {
        self.stopping_runs()
            .any(|other| other.stop_reason().and_then(StopReason::preemptor) == Some(run))
    }

    /// Returns when the run's protection from `preemptor` ends, or 0 if it has none. Production waits for no run of its
    /// own tenant, and within its quota for no run at all.
    pub fn exempt_until_us(&self, run: &Run, preemptor: &Run) -> u64 {
        let is_own_production =
            preemptor.spec.precedence().is_some() && preemptor.tenant == run.tenant;
        if is_own_production || preemptor.spec.has_first_call() {
            return 0;
        }

        run.held_since_us().map_or(0, |since_us| {
            since_us.saturating_add(self.policy.minimum_run_ms.saturating_mul(1000))
        })
    }

    /// Returns why `preemptor` may preempt `victim`, or `None` if it may not. Within a tenant, the preemptor needs a
    /// higher priority. Across tenants, it must be reclaiming quota or below its fair share. In a time-sharing pool,
    /// being in a lower queue tier (less GPU time used so far) also qualifies, and takes precedence over fair share.
    pub fn preemption_reason(&self, preemptor: &Run, victim: &Run) -> Option<StopReason> {
        self.demand_variants(&preemptor.spec)
            .iter()
            .find_map(|demand| {
                let now_us = self.time_us;
                self.preemption_reason_with((preemptor, demand), victim, now_us, |_, _| 0, |_, _| 0)
            })
    }

    /// Like [`Self::preemption_reason`], but for use while a plan is being built. `freed_milli` and `reserved_milli`
    /// give the milli-GPUs that the plan has already freed and reserved for each tenant.
    pub fn preemption_reason_with(
        &self,
        (preemptor, demand): (&Run, &RankDemand),
        victim: &Run,
        now_us: u64,
        freed_milli: impl Fn(QuotaDimension<'_>, &TenantName) -> u64,
        reserved_milli: impl Fn(QuotaDimension<'_>, &TenantName) -> u64,
    ) -> Option<StopReason> {
        if !victim.can_be_preempted() || preemptor.spec.pool.as_ref() != victim.last_pool() {
            return None;
        }
        if self.is_protected_by_reservation(victim, preemptor, now_us) {
            return None;
        }
        let id = preemptor.id;
        if preemptor.tenant == victim.tenant {
            if preemptor.spec.never_preempts {
                return None;
            }
            if preemptor.spec.effective_priority() > victim.spec.effective_priority() {
                return Some(StopReason::Preempted { claimant: id });
            }
            let has_precedence = preemptor.spec.effective_priority()
                == victim.spec.effective_priority()
                && self.may_time_slice(victim)
                && self.compare_levels(preemptor, victim, now_us) == Some(Ordering::Less);
            return has_precedence.then_some(StopReason::TimeSlice { claimant: id });
        }
        if self.borrows_host_resources(&victim.spec, victim.last_pool()?)
            && self.may_reclaim_host_resources(preemptor, demand, &reserved_milli)
        {
            return Some(StopReason::Reclaimed { claimant: id });
        }

        let holds_model = demand.only_model.as_deref().is_some_and(|model| {
            let attempt = victim.last_attempt();
            attempt.is_some_and(|attempt| attempt.live_grants().any(|grant| grant.model == model))
        });
        let borrower = (&victim.tenant, holds_model);
        if self.can_reclaim_with(preemptor, demand, borrower, &freed_milli, &reserved_milli) {
            return Some(StopReason::Reclaimed { claimant: id });
        }
        if !preemptor.spec.preemptible {
            return None;
        }
        let spare = self.spare_for(preemptor, demand, borrower, &freed_milli, &reserved_milli);
        let levels = self
            .shares_time_across_tenants(victim.last_pool()?)
            .then(|| self.compare_levels(preemptor, victim, now_us))
            .flatten();
        let (max_milli, reason) = match levels.unwrap_or(Ordering::Equal) {
            Ordering::Less if self.may_time_slice(victim) => {
                (spare.borrowed_milli, StopReason::TimeSlice { claimant: id })
            }
            Ordering::Less | Ordering::Equal => (
                spare.above_share_milli,
                StopReason::FairShare { claimant: id },
            ),
            // Do not preempt a run that has used less GPU time: it would immediately take the devices back.
            Ordering::Greater => return None,
        };
        (victim.held_milli() <= max_milli?).then_some(reason)
    }
}
