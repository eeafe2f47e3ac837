//! Stopping runs for others. A plan proposes; each item is checked here again: who may take from
//! whom, whether there is anything to give, and whether it has been left alone long enough.

use super::types::Preemption;
use crate::nodes::fits_now;
use crate::runs::{Run, RunPhase, StopReason};
use crate::state::{Event, State};
use coordinator_admission::quotas::Meter;
use platform_spec::{CHECKPOINTS_LEVEL, MemberDemand, NodeName, RunId, TenantName};
use std::cmp::Ordering;

impl State {
    pub(super) fn preempt_all(&mut self, preemptions: &[Preemption]) -> Vec<Event> {
        preemptions
            .iter()
            .flat_map(
                |preemption| match self.why_preempt(preemption, self.time_us) {
                    Ok(reason) => {
                        if let Some(claimant) = self.runs.get_mut(&preemption.claimant) {
                            claimant.has_claim = true;
                            self.derived.claimants.insert(preemption.claimant);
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

    fn why_preempt(&self, preemption: &Preemption, now_us: u64) -> Result<StopReason, String> {
        let find = |id| {
            self.runs
                .get(&id)
                .ok_or_else(|| format!("{id} does not exist"))
        };
        let (victim, claimant) = (find(preemption.run)?, find(preemption.claimant)?);
        if claimant.phase != RunPhase::Queued {
            return Err(format!("{} does not wait", claimant.id));
        }
        if let Some(refusal) = self.stopped_by(&claimant.tenant, &claimant.spec) {
            return Err(refusal.message);
        }
        if victim.phase != RunPhase::Active
            || victim.last_attempt().map(|attempt| attempt.number) != Some(preemption.attempt)
        {
            return Err(format!(
                "attempt {} of {} is not alive",
                preemption.attempt, victim.id
            ));
        }
        if self.exempt_until_us(victim) > now_us {
            return Err(format!(
                "{} has not run for its first {} s",
                victim.id,
                self.policy.minimum_run_ms / 1000
            ));
        }
        match &preemption.moves_to {
            Some(node) => self.why_move(claimant, victim, node),
            None => self
                .claim_on(claimant, victim)
                .ok_or_else(|| format!("{} may not take from {}", claimant.id, victim.id)),
        }
    }

    fn why_move(&self, claimant: &Run, mover: &Run, to: &NodeName) -> Result<StopReason, String> {
        if !self.may_move_for(claimant, mover) {
            return Err(format!("{} may not be moved for {}", mover.id, claimant.id));
        }
        let has_room = self.nodes.get(to).is_some_and(|node| {
            node.is_ready()
                && mover.last_pool() == Some(&node.description.pool)
                && fits_now(node, &self.policy.demand(&mover.spec)).is_ok()
        });
        if !has_room {
            return Err(format!("{to} has no room for {}", mover.id));
        }
        Ok(StopReason::Moved {
            claimant: claimant.id,
        })
    }

    /// Whether a live run may be moved to make room for a waiting one: in a pool that shares time, a run on one node that is
    /// smaller than a member of the other. So no two runs move each other in turn.
    pub fn may_move_for(&self, claimant: &Run, mover: &Run) -> bool {
        let (asks, holds) = (&claimant.spec, &mover.spec);
        let shares_time = |pool| self.shares_time_across_tenants(pool);
        holds.nodes == 1
            && holds.gpu_milli().saturating_mul(asks.nodes.into()) < asks.gpu_milli()
            && mover.is_stoppable()
            && self.may_time_slice(mover)
            && holds.serving.is_none()
            && !asks.never_preempts
            && (claimant.tenant != mover.tenant || asks.priority >= holds.priority)
            && asks.pool == holds.pool
            && holds.pool.as_ref() == mover.last_pool()
            && asks.pool.as_ref().is_some_and(shares_time)
    }

    /// Time slices and moves only make the pool more efficient, which is not worth all of a run's work.
    fn may_time_slice(&self, run: &Run) -> bool {
        self.rules < CHECKPOINTS_LEVEL || run.is_restartable()
    }

    /// The run that another is stopped for, as long as it waits for that; `None`: that one leaves for
    /// nobody. Who has had devices since, and waits again, has no claim left.
    pub fn waiting_claimant(&self, reason: &StopReason) -> Option<&Run> {
        self.runs
            .get(&reason.claimant()?)
            .filter(|claimant| claimant.phase == RunPhase::Queued && claimant.has_claim)
    }

    /// Whether a run is on its way out for nobody that waits: cancelled, evicted, or stopped for one that has been cancelled
    /// since.
    pub fn leaves_for_nobody(&self, run: &Run) -> bool {
        run.stop_reason()
            .is_some_and(|reason| self.waiting_claimant(reason).is_none())
    }

    /// Whether anybody is stopping for this run.
    pub fn is_awaiting_others(&self, run: RunId) -> bool {
        self.stopping_runs()
            .any(|other| other.stop_reason().and_then(StopReason::claimant) == Some(run))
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
    pub fn claim_on(&self, claimant: &Run, victim: &Run) -> Option<StopReason> {
        self.ways(&claimant.spec).iter().find_map(|way| {
            let now_us = self.time_us;
            self.claim_beside((claimant, way), victim, now_us, |_, _| 0, |_, _| 0)
        })
    }

    /// [`Self::claim_on`] at `now_us` for a run that is tried like this, when so much of each tenant is to be
    /// given back besides, and so much is claimed by it already.
    pub fn claim_beside(
        &self,
        (claimant, demand): (&Run, &MemberDemand),
        victim: &Run,
        now_us: u64,
        given_milli: impl Fn(Meter<'_>, &TenantName) -> u64,
        claimed_milli: impl Fn(Meter<'_>, &TenantName) -> u64,
    ) -> Option<StopReason> {
        if !victim.is_stoppable() || claimant.spec.pool.as_ref() != victim.last_pool() {
            return None;
        }
        let id = claimant.id;
        if claimant.tenant == victim.tenant {
            if claimant.spec.never_preempts {
                return None;
            }
            if claimant.spec.priority > victim.spec.priority {
                return Some(StopReason::Preempted { claimant: id });
            }
            let goes_before = claimant.spec.priority == victim.spec.priority
                && self.may_time_slice(victim)
                && self.compare_levels(claimant, victim, now_us) == Some(Ordering::Less);
            return goes_before.then_some(StopReason::TimeSlice { claimant: id });
        }
        let holds_model = demand.only_model.as_deref().is_some_and(|model| {
            let attempt = victim.last_attempt();
            attempt.is_some_and(|attempt| attempt.live_grants().any(|grant| grant.model == model))
        });
        let borrower = (&victim.tenant, holds_model);
        if self.reclaims_as(claimant, demand, borrower, &given_milli, &claimed_milli) {
            return Some(StopReason::Reclaimed { claimant: id });
        }
        if !claimant.spec.preemptible {
            return None;
        }
        let spare = self.spare_for(claimant, demand, borrower, &given_milli, &claimed_milli);
        let levels = self
            .shares_time_across_tenants(victim.last_pool()?)
            .then(|| self.compare_levels(claimant, victim, now_us))
            .flatten();
        let (most_milli, reason) = match levels.unwrap_or(Ordering::Equal) {
            Ordering::Less if self.may_time_slice(victim) => {
                (spare.borrowed_milli, StopReason::TimeSlice { claimant: id })
            }
            Ordering::Less | Ordering::Equal => (
                spare.above_part_milli,
                StopReason::FairShare { claimant: id },
            ),
            // It would be taken back at once, by its level.
            Ordering::Greater => return None,
        };
        (victim.held_milli() <= most_milli?).then_some(reason)
    }
}
