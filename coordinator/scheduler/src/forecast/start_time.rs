//! Estimates when a waiting run will start by simulating real plans, using time limits and the durations of similar
//! past runs. Gives no estimate without such data.
//!
//! The estimate is a range, usually wide: from every run being short (10th percentile of similar runs) to every run
//! being long (90th). How often the real start falls in this range is unmeasured, so no probability is reported.

use super::holders::{EndBound, end_bound};
use crate::dry_run::DryRun;
use coordinator_core::runs::{EndKind, Run, RunPhase};
use coordinator_core::state::State;
use platform_spec::estimates::StartInterval;
use platform_spec::{RunId, ServingRole, UserName};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum recent finished runs sampled. Covers weeks of a team's work and is cheap to scan.
const MAX_SAMPLED_RUNS: usize = 4096;
const MIN_SAMPLES: usize = 3;
/// Maximum plans per simulated scenario. If needed, several runs are ended per plan to stay within this limit.
const MAX_PLANS: usize = 24;
const STOP_GRACE_US: u64 = 30_000_000;

/// Durations of finished runs, grouped by user and by model or run name.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Durations {
    by_workload: BTreeMap<(UserName, String), Vec<u64>>,
    by_user: BTreeMap<UserName, Vec<u64>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scenario {
    Early,
    Late,
}

impl Durations {
    /// Samples the most recent finished runs. Requires the full state, because [`State::live_copy`] omits them.
    pub fn of(state: &State) -> Self {
        let mut durations = Self::default();
        let ended = state.runs().values().rev().filter(|run| run.is_ended());
        for run in ended.take(MAX_SAMPLED_RUNS) {
            durations.add(run);
        }
        for samples in durations.by_workload.values_mut() {
            samples.sort_unstable();
        }
        for samples in durations.by_user.values_mut() {
            samples.sort_unstable();
        }
        durations
    }

    fn add(&mut self, run: &Run) {
        let Some((placed_us, ended_us)) = run
            .last_attempt()
            .filter(|attempt| !attempt.awaits_host)
            .and_then(|attempt| Some((attempt.placed_us, attempt.ended_us?)))
        else {
            return;
        };
        let held_us = ended_us.saturating_sub(placed_us);
        self.by_workload
            .entry(workload_key(run))
            .or_default()
            .push(held_us);
        self.by_user
            .entry(run.user.clone())
            .or_default()
            .push(held_us);
    }

    /// Returns the durations of similar past runs that lasted longer than `held_us`, or `None` if too few are known.
    fn samples_above(&self, run: &Run, held_us: u64) -> Option<&[u64]> {
        let samples = self
            .by_workload
            .get(&workload_key(run))
            .filter(|samples| samples.len() >= MIN_SAMPLES)
            .or_else(|| self.by_user.get(&run.user))
            .filter(|samples| samples.len() >= MIN_SAMPLES)?;
        let first = samples.partition_point(|sample| *sample <= held_us);
        Some(&samples[first..]).filter(|beyond| !beyond.is_empty())
    }

    /// Predicts a run's end time, capped at the deadline `limit_us`. Returns `None` if no end can be predicted.
    fn end_us(
        &self,
        run: &Run,
        placed_us: u64,
        now_us: u64,
        limit_us: Option<u64>,
        scenario: Scenario,
    ) -> Option<u64> {
        let held_us = now_us.saturating_sub(placed_us);
        let sampled = self.samples_above(run, held_us).map(|samples| {
            let last = samples.len() - 1;
            placed_us.saturating_add(match scenario {
                Scenario::Early => samples[last / 10],
                Scenario::Late => samples[(last * 9).div_ceil(10)],
            })
        });
        let end_us = match (sampled, scenario) {
            (Some(end_us), _) => Some(end_us.min(limit_us.unwrap_or(u64::MAX))),
            (None, Scenario::Early) => Some(now_us),
            (None, Scenario::Late) => limit_us,
        };
        end_us.map(|end_us| end_us.max(now_us))
    }
}

fn workload_key(run: &Run) -> (UserName, String) {
    let name = run.spec.model.as_ref().unwrap_or(&run.spec.name);
    (run.user.clone(), name.clone())
}

/// Estimates a run's start on a copy of the state. Returns `None` if data is lacking or the run is not waiting.
pub fn estimate(
    state: State,
    durations: &Durations,
    id: RunId,
    now_us: u64,
) -> Option<StartInterval> {
    // The simulation keeps every node, so it would predict too early a start.
    if state
        .runs()
        .get(&id)?
        .spec
        .pools()
        .any(|pool| state.is_shrinking(pool))
    {
        return None;
    }
    // At worst, the runs that wait for their data enter the queue at once.
    let latest_us = simulate_start(
        state.clone().without_prefetches(),
        durations,
        id,
        now_us,
        Scenario::Late,
    )?;
    let earliest_us = simulate_start(state, durations, id, now_us, Scenario::Early)?;
    Some(StartInterval {
        earliest_us: earliest_us.min(latest_us),
        latest_us,
    })
}

fn simulate_start(
    state: State,
    durations: &Durations,
    id: RunId,
    now_us: u64,
    scenario: Scenario,
) -> Option<u64> {
    let mut dry_run = DryRun::new(state, now_us);
    let mut ends: BTreeSet<(u64, RunId, u32)> = dry_run
        .state()
        .active_runs()
        .filter_map(|run| {
            let at_us = end_us(run, durations, dry_run.now_us(), scenario)?;
            Some((at_us, run.id, run.last_attempt()?.number))
        })
        .collect();
    for plans_made in 0..MAX_PLANS {
        dry_run.fire_reservation_timers();
        let plan = dry_run.plan();
        for preemption in &plan.preemptions {
            dry_run.end(preemption.run, &EndKind::Stopped);
        }
        for placement in &plan.placements {
            if placement.run == id {
                return Some(dry_run.now_us());
            }
            let run = dry_run.state().runs().get(&placement.run)?;
            if let Some(at_us) = end_us(run, durations, dry_run.now_us(), scenario) {
                ends.insert((at_us, placement.run, placement.attempt));
            }
        }
        if !plan.is_empty() {
            continue;
        }
        // The number of simulated plans is limited, so end runs in batches large enough to end them all.
        let batch_size = ends.len().div_ceil((MAX_PLANS - 1 - plans_made).max(1));
        let timers_us = plan
            .replan_at_us
            .into_iter()
            .chain(dry_run.state().next_reservation_timer_us());
        let replan_us = timers_us.filter(|at_us| *at_us > dry_run.now_us()).min();
        match (ends.first(), replan_us) {
            (Some((end_us, ..)), Some(replan_us)) if replan_us < *end_us => {
                dry_run.advance_to(replan_us);
            }
            (Some(_), _) => {
                for _ in 0..batch_size {
                    let Some((at_us, run, attempt)) = ends.pop_first() else {
                        break;
                    };
                    dry_run.advance_to(at_us);
                    end_if_active(&mut dry_run, run, attempt);
                }
            }
            (None, Some(replan_us)) => dry_run.advance_to(replan_us),
            (None, None) => return None,
        }
    }
    None
}

fn end_if_active(dry_run: &mut DryRun, id: RunId, attempt: u32) {
    let is_active = dry_run.state().runs().get(&id).is_some_and(|run| {
        run.phase == RunPhase::Active
            && run
                .last_attempt()
                .is_some_and(|last| last.number == attempt)
    });
    if is_active {
        dry_run.end(id, &EndKind::Exited { code: 0 });
    }
}

/// Predicts an active run's end time in `scenario`.
fn end_us(run: &Run, durations: &Durations, now_us: u64, scenario: Scenario) -> Option<u64> {
    // A replica does not end by itself, and one that stops first finishes its requests.
    let is_replica = run
        .spec
        .serving
        .is_some_and(|serving| serving.part == ServingRole::Replica);
    if is_replica && (scenario == Scenario::Late || run.stop_reason().is_none()) {
        return None;
    }

    let placed_us = match (run.awaits_host(), scenario) {
        (false, _) => run.last_attempt()?.placed_us,
        (true, Scenario::Early) => now_us,
        // Nothing limits the wait in the host cluster's queue.
        (true, Scenario::Late) => return None,
    };
    let limit_us = match end_bound(run) {
        EndBound::Stopping => {
            let grace_us = match scenario {
                Scenario::Early => 0,
                Scenario::Late => STOP_GRACE_US + run.stop_warning_ms() * 1000,
            };
            return Some(now_us.saturating_add(grace_us));
        }
        EndBound::Latest { at_us } => Some(at_us),
        EndBound::AfterStart { limit_us } => Some(now_us.saturating_add(limit_us)),
        EndBound::NoLimit => None,
    };
    durations.end_us(run, placed_us, now_us, limit_us, scenario)
}
