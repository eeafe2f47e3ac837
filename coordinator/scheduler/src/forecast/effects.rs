//! Finds the runs that a change of settings affects, by simulating the next minutes with and without it.
//!
//! In both simulations stopped runs exit at once, and no other run ends or is submitted.

use crate::dry_run::DryRun;
use crate::explain::blocking_limit;
use coordinator_admission::Rejection;
use coordinator_admission::quotas::{self, QuotaDimension, QuotaStatus};
use coordinator_core::commands::Command;
use coordinator_core::placement::Preemption;
use coordinator_core::runs::{EndKind, Run, RunPhase};
use coordinator_core::state::{Event, State};
use platform_spec::{RunId, TenantName};
use std::collections::BTreeMap;

/// Maximum plans per simulation. Each round of preemption takes two.
const MAX_PLANS: usize = 64;
/// How far a simulation continues past the minimum run time. Later events depend more on which runs finish.
const HORIZON_US: u64 = 5 * 60 * 1_000_000;

/// What a change does to a run, the most disruptive first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    /// It is a replica, and a budget stops production.
    Stopped,
    Preempted,
    /// A quota or budget keeps it in the queue.
    Blocked,
    /// It was about to start, but others start instead.
    Delayed,
    /// It continues above its tenant's quota.
    Borrowing,
    Started,
    /// It was about to be preempted.
    Spared,
    /// It is no longer blocked, but still waits for capacity.
    Unblocked,
    /// It no longer borrows.
    Guaranteed,
}

impl Outcome {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Stopped => "stopped",
            Self::Preempted => "preempted",
            Self::Blocked => "blocked",
            Self::Delayed => "delayed",
            Self::Borrowing => "borrowing",
            Self::Started => "started",
            Self::Spared => "spared",
            Self::Unblocked => "unblocked",
            Self::Guaranteed => "guaranteed",
        }
    }
}

/// The simulations with and without a change.
pub struct Effects {
    /// The state directly after the change.
    pub changed: State,
    without: Settled,
    with: Settled,
}

impl Effects {
    /// Simulates `command` on a copy of the state.
    pub fn of(state: State, now_us: u64, command: Command) -> Result<Self, Rejection> {
        let unchanged = DryRun::new(state.live_copy(), now_us);
        let mut changed = DryRun::new(state, now_us);
        if let Some(Event::Rejected { refusal }) = changed.apply(command).into_iter().next() {
            return Err(refusal);
        }
        Ok(Self {
            without: settle(unchanged),
            with: settle(DryRun::new(changed.state().live_copy(), now_us)),
            changed: changed.into_parts().0,
        })
    }

    pub fn is_truncated(&self) -> bool {
        self.with.is_truncated || self.without.is_truncated
    }

    /// The affected runs in order of submission, each with its outcome and any details.
    pub fn runs(&self) -> impl Iterator<Item = (&Run, Outcome, Option<String>)> {
        self.with.state.runs().values().filter_map(|run| {
            let (outcome, detail) = self.outcome(run)?;
            Some((self.changed.runs().get(&run.id)?, outcome, detail))
        })
    }

    fn outcome(&self, run: &Run) -> Option<(Outcome, Option<String>)> {
        let (without, with) = (&self.without.state, &self.with.state);
        let Some(unchanged) = without.runs().get(&run.id) else {
            // The change has brought a replica back.
            return (run.phase == RunPhase::Active).then_some((Outcome::Started, None));
        };
        match (
            self.without.preemption_of(run.id),
            self.with.preemption_of(run.id),
        ) {
            (None, Some(preemption)) => {
                let preemptor = with.runs().get(&preemption.claimant);
                let detail = preemptor.map(|one| format!("for {} of {}", one.id, one.tenant));
                return Some((Outcome::Preempted, detail));
            }
            (Some(_), None) if run.phase == RunPhase::Active => {
                return Some((Outcome::Spared, None));
            }
            _ => {}
        }
        let note = |applies: bool, text: &str| applies.then(|| text.to_owned());
        match (
            unchanged.phase == RunPhase::Active,
            run.phase == RunPhase::Active,
        ) {
            (true, true) => match (borrows(without, unchanged), borrows(with, run)) {
                (false, true) => Some((
                    Outcome::Borrowing,
                    note(!run.spec.preemptible, "not preemptible"),
                )),
                (true, false) => Some((Outcome::Guaranteed, None)),
                _ => None,
            },
            (false, true) => Some((
                Outcome::Started,
                note(borrows(with, run), "on borrowed GPUs"),
            )),
            (true, false) if run.cancelled.is_some() => Some((Outcome::Stopped, None)),
            (was_starting, false) => match (
                blocking_limit(without, unchanged),
                blocking_limit(with, run),
            ) {
                (None, Some(reason)) => Some((Outcome::Blocked, Some(reason))),
                (Some(_), None) => Some((Outcome::Unblocked, None)),
                _ => was_starting.then_some((Outcome::Delayed, None)),
            },
        }
    }
}

/// Returns the preemptions that `command` would cause, or none if it is rejected.
pub fn preempted_by(state: State, now_us: u64, command: &Command) -> Vec<Preemption> {
    let Ok(Effects { with, without, .. }) = Effects::of(state, now_us, command.clone()) else {
        return Vec::new();
    };
    let mut caused = with.preemptions;
    caused.retain(|one| without.preemption_of(one.run).is_none());
    caused
}

/// Whether an active run exceeds its tenant's quota, for the pool or a GPU model, if all other runs count first.
fn borrows(state: &State, run: &Run) -> bool {
    let Some((pool, attempt)) = run.last_pool().zip(run.last_attempt()) else {
        return false;
    };
    let mut held: BTreeMap<QuotaDimension<'_>, u64> = BTreeMap::new();
    for grant in attempt.members.iter().flat_map(|rank| rank.devices.iter()) {
        for dimension in [
            QuotaDimension::from(pool),
            QuotaDimension::for_model(pool, &grant.model),
        ] {
            *held.entry(dimension).or_default() += u64::from(grant.share_milli);
        }
    }
    held.into_iter().any(|(dimension, milli)| {
        let used_by_others = |name: &TenantName| {
            let includes_run = quotas::tenant_and_ancestors(state.tenants(), &run.tenant)
                .any(|one| one.name == *name);
            state
                .used_on(name, dimension)
                .saturating_sub(if includes_run { milli } else { 0 })
        };
        match quotas::quota_status(
            state.tenants(),
            dimension,
            &run.tenant,
            milli,
            used_by_others,
        ) {
            QuotaStatus::Guaranteed => false,
            QuotaStatus::Borrows { .. } => true,
            // The limit may be an ancestor's, exceeded by a sibling.
            QuotaStatus::OverLimit { .. } => {
                state.quota_use(&run.tenant, dimension).borrowed_milli > 0
            }
        }
    })
}

struct Settled {
    state: State,
    preemptions: Vec<Preemption>,
    is_truncated: bool,
}

impl Settled {
    fn preemption_of(&self, run: RunId) -> Option<&Preemption> {
        self.preemptions.iter().find(|one| one.run == run)
    }
}

/// Plans and applies repeatedly, until nothing more changes within the horizon.
fn settle(mut dry_run: DryRun) -> Settled {
    let minimum_run_us = dry_run.state().policy().minimum_run_ms.saturating_mul(1000);
    let until_us = minimum_run_us.saturating_add(dry_run.now_us() + HORIZON_US);
    let (mut preemptions, mut is_truncated) = (Vec::new(), true);
    for _ in 0..MAX_PLANS {
        dry_run.apply(Command::Tick);
        let stopping: Vec<RunId> = dry_run.state().stopping_runs().map(|run| run.id).collect();
        for run in stopping {
            dry_run.end(run, &EndKind::Stopped);
        }
        let plan = dry_run.plan();
        match plan.replan_at_us {
            _ if !plan.is_empty() => preemptions.extend(plan.preemptions),
            Some(at_us) if at_us > dry_run.now_us() && at_us <= until_us => {
                dry_run.advance_to(at_us)
            }
            _ => {
                is_truncated = false;
                break;
            }
        }
    }
    Settled {
        state: dry_run.into_parts().0,
        preemptions,
        is_truncated,
    }
}
