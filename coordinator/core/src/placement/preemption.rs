//! Stopping runs for others. A plan proposes; each item is checked here again: who may take from
//! whom, whether there is anything to give, and whether it has been left alone long enough.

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
        if preemptor.phase != RunPhase::Queued {
            return Err(format!("{} is not queued", preemptor.id));
        }
        if let Some(rejection) = self.budget_rejection(&preemptor.tenant, &preemptor.spec) {
            return Err(rejection.message);
        }
        if victim.phase != RunPhase::Active
            || victim.last_attempt().map(|attempt| attempt.number) != Some(preemption.attempt)
        {
            return Err(format!(
                "attempt {} of {} is not active",
                preemption.attempt, victim.id
            ));
        }
        if self.exempt_until_us(victim) > now_us {
            return Err(format!(
                "{} has not reached the minimum run time of {} s",
                victim.id,
                self.policy.minimum_run_ms / 1000
            ));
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
                && victim.last_pool() == Some(&node.description.pool)
                && fits_now(node, &self.policy.demand(&victim.spec)).is_ok()
        });
        if !has_room {
            return Err(format!("{to} has no room for {}", victim.id));
        }
        Ok(StopReason::Moved {
            claimant: preemptor.id,
        })
    }

    /// Whether a live run may be moved to make room for a waiting one: in a pool that shares time, a run on one node that is
    /// smaller than a member of the other. So no two runs move each other in turn.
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
                || preemptor_spec.priority >= victim_spec.priority)
            && preemptor_spec.pool == victim_spec.pool
            && victim_spec.pool.as_ref() == victim.last_pool()
            && preemptor_spec.pool.as_ref().is_some_and(shares_time)
    }

    /// Time slices and moves only make the pool more efficient, which is not worth all of a run's work.
    fn may_time_slice(&self, run: &Run) -> bool {
        self.rules < CHECKPOINTS_LEVEL || run.is_restartable()
    }

    /// The run that another is stopped for, as long as it waits for that; `None`: that one leaves for
    /// nobody. Who has had devices since, and waits again, has no claim left.
    pub fn waiting_preemptor(&self, reason: &StopReason) -> Option<&Run> {
        self.runs
            .get(&reason.preemptor()?)
            .filter(|preemptor| preemptor.phase == RunPhase::Queued && preemptor.has_claim)
    }

    /// Whether a run is on its way out for nobody that waits: cancelled, evicted, or stopped for one that has been cancelled
    /// since.
    pub fn is_stopping_without_preemptor(&self, run: &Run) -> bool {
        run.stop_reason()
            .is_some_and(|reason| self.waiting_preemptor(reason).is_none())
    }

    /// Whether anybody is stopping for this run.
    pub fn has_stopping_victims(&self, run: RunId) -> bool {
        self.stopping_runs()
            .any(|other| other.stop_reason().and_then(StopReason::preemptor) == Some(run))
    }

    /// Until when a run may not be preempted; 0 when nothing of it is alive.
    pub fn exempt_until_us(&self, run: &Run) -> u64 {
        run.held_since_us().map_or(0, |since_us| {
            since_us.saturating_add(self.policy.minimum_run_ms.saturating_mul(1000))
        })
    }

    /// By what right a waiting run may take the devices of a live one, as things are now. Within its tenant:
    /// a higher priority, or where the pool takes those first that have had the least, a level before the
    /// other's. From another tenant: a guarantee that it borrows, or more than its part of what is lent; in such a pool
    /// levels decide about what is lent before parts do.
    pub fn preemption_reason(&self, preemptor: &Run, victim: &Run) -> Option<StopReason> {
        self.demand_variants(&preemptor.spec)
            .iter()
            .find_map(|demand| {
                let now_us = self.time_us;
                self.preemption_reason_with((preemptor, demand), victim, now_us, |_, _| 0, |_, _| 0)
            })
    }

    /// [`Self::preemption_reason`] at `now_us` for a run that is tried like this, when so much of each tenant is to be
    /// given back besides, and so much is claimed by it already.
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
        let id = preemptor.id;
        if preemptor.tenant == victim.tenant {
            if preemptor.spec.never_preempts {
                return None;
            }
            if preemptor.spec.priority > victim.spec.priority {
                return Some(StopReason::Preempted { claimant: id });
            }
            let has_precedence = preemptor.spec.priority == victim.spec.priority
                && self.may_time_slice(victim)
                && self.compare_levels(preemptor, victim, now_us) == Some(Ordering::Less);
            return has_precedence.then_some(StopReason::TimeSlice { claimant: id });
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
            // It would be taken back at once, by its level.
            Ordering::Greater => return None,
        };
        (victim.held_milli() <= max_milli?).then_some(reason)
    }
}
