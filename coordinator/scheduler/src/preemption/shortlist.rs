//! Finds candidate nodes for a preemption, each with a lower bound on its cost.
//!
//! The filter counts only milli-GPUs and allows false positives. Memory, device models, CPU and the right to preempt
//! each victim are checked afterwards, cheapest node first.

use super::occupancy::{NodeRow, Occupancy, Occupant};
use super::restraint::Restraint;
use crate::plan::keep_earliest;
use coordinator_admission::quotas::Surplus;
use coordinator_core::queues::{AgeBound, LAST_LEVEL, LevelSchedule, WaitTime};
use coordinator_core::runs::Run;
use coordinator_core::state::State;
use platform_spec::{CHECKPOINTS_LEVEL, NodeName};

/// Hours of waiting that protect a victim as much as one hour of unsaved work. Tuned on the Philly trace.
const WAIT_PER_WORK: u128 = 10;

/// The cost of preempting a run, compared first by [`VictimOrder::tier`] and then by the work that is lost.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Loss {
    pub tier: u32,
    /// See [`VictimOrder::cost`].
    pub work: u128,
}

/// Orders potential victims by the pool's scheduling policy at one point in time.
#[derive(Debug, Clone, Copy)]
pub struct VictimOrder {
    /// Set if the pool favors the runs that have used the least GPU time (least attained service).
    pub age_bound: Option<AgeBound>,
    pub now_us: u64,
}

impl VictimOrder {
    /// Returns the run's preemption tier; lower tiers are preempted first. In time-sharing pools, runs that have used
    /// more GPU time get a lower tier. In other pools the tier is always 0.
    pub fn tier(self, run: &LevelSchedule) -> u32 {
        self.age_bound
            .map_or(0, |bound| LAST_LEVEL - run.level(self.now_us, bound))
    }

    /// Returns what preempting a run costs, in milli-GPU-microseconds: its unsaved work, plus a part of its wait.
    /// By work alone, the run that has just started after the longest wait would always be the next victim.
    pub fn cost(self, run: &Run) -> u128 {
        let work = run.unsaved_work(self.now_us);
        if self.age_bound.is_some() {
            return work;
        }

        let waited = WaitTime::of(run, run.held_since_us().unwrap_or(self.now_us));
        work + u128::from(waited.total_us) * u128::from(run.spec.gpu_milli()) / WAIT_PER_WORK
    }

    fn reaches_us(self, run: &LevelSchedule, level: u32) -> Option<u64> {
        run.reaches_us(level, self.age_bound?)
    }
}

/// Which of a tenant's runs a preemptor may preempt.
#[derive(Debug, Clone, Copy)]
pub enum VictimRule {
    /// The preemptor's own tenant: runs of lower priority, or of equal priority and demoted past queue tier `level`.
    Own { priority: i32, level: Option<u32> },
    /// Any of the tenant's runs, for as long as the tenant uses more than its quota.
    Reclaim { borrowed_milli: u64 },
    /// Runs without GPUs, which borrow CPUs and memory.
    HostResources,
    /// Runs that exceed the tenant's fair share. `level`, if set, is a queue tier reached by using GPU time: runs that
    /// have not reached it are exempt, and runs past it may lose all borrowed GPUs.
    FairShare { spare: Surplus, level: Option<u32> },
}

impl VictimRule {
    /// Returns when a run becomes eligible for preemption, or `None` if it never does.
    fn since_us(self, occupant: &Occupant, order: VictimOrder) -> Option<u64> {
        let reaches = |level: u32| order.reaches_us(&occupant.progression, level);
        let held = Some(occupant.held_milli);
        match self {
            Self::Own { priority, .. } if occupant.priority < priority => Some(0),
            Self::Own { priority, level } if occupant.priority == priority => reaches(level? + 1),
            Self::Own { .. } => None,
            Self::Reclaim { .. } => Some(0),
            Self::HostResources => (occupant.held_milli == 0).then_some(0),
            Self::FairShare { spare, level } if held <= spare.above_share_milli => {
                level.map_or(Some(0), reaches)
            }
            Self::FairShare { spare, level } if held <= spare.borrowed_milli => reaches(level? + 1),
            Self::FairShare { .. } => None,
        }
    }

    /// Returns the maximum milli-GPUs that may be preempted, given the milli-GPUs that the largest run holds.
    fn max_milli(self, largest_milli: u64) -> u64 {
        match self {
            Self::Own { .. } => u64::MAX,
            Self::HostResources => 0,
            // Add `largest_milli`, because the last preempted run may hold more GPUs than its tenant still borrows.
            Self::Reclaim { borrowed_milli } => borrowed_milli.saturating_add(largest_milli),
            Self::FairShare { spare, level: None } => spare.above_share_milli.unwrap_or(0),
            Self::FairShare { spare, .. } => spare.borrowed_milli.unwrap_or(0),
        }
    }
}

/// One preemptor's search of the occupancy table.
pub struct NodeSearch<'a> {
    pub state: &'a State,
    pub order: VictimOrder,
    pub restraint: Option<Restraint<'a>>,
    /// Preemption rule for each tenant index.
    pub rules: Vec<Option<VictimRule>>,
    /// Milli-GPUs that one rank requests.
    pub needed_milli: u64,
    /// How long every run is protected from this preemptor after it starts.
    pub minimum_run_us: u64,
    /// Earliest time at which the result may change without a state change.
    pub replan_at_us: Option<u64>,
}

/// A candidate node: (minimum loss, minimum number of victims needed to fit one rank, node name).
pub type ShortlistEntry<'a> = (Loss, usize, &'a NodeName);

impl NodeSearch<'_> {
    /// Returns the candidates among `nodes` and among the nodes used by tenants that have a `VictimRule`.
    pub fn shortlist<'o, 'n>(
        &mut self,
        occupancy: &'o Occupancy,
        nodes: impl Iterator<Item = &'n NodeName>,
    ) -> Vec<ShortlistEntry<'o>> {
        let tenants = (0..self.rules.len()).filter(|tenant| self.rules[*tenant].is_some());
        let rows: Vec<&NodeRow> = occupancy.rows(nodes, tenants).collect();
        let mut eligible = Vec::new();
        rows.into_iter()
            .filter_map(|row| self.evaluate(row, &mut eligible))
            .collect()
    }

    fn evaluate<'o>(
        &mut self,
        row: &'o NodeRow,
        eligible: &mut Vec<&'o Occupant>,
    ) -> Option<ShortlistEntry<'o>> {
        let missing_milli = self.needed_milli.saturating_sub(row.available_milli);
        let (mut now_milli, mut later) = (0, FutureVictims::default());
        eligible.clear();
        for occupant in &row.occupants {
            let rule = self.rules[occupant.tenant];
            let Some(since_us) = rule.and_then(|rule| rule.since_us(occupant, self.order)) else {
                continue;
            };
            if let (Some(VictimRule::FairShare { .. }), Some(restraint)) = (rule, &self.restraint)
                && let Some(run) = self.state.runs().get(&occupant.run)
                && !restraint.justifies_loss_of(run)
            {
                continue;
            }
            let placed_us = occupant.progression.placed_us();
            let since_us = since_us.max(placed_us.saturating_add(self.minimum_run_us));
            if since_us <= self.order.now_us {
                now_milli += occupant.local_milli;
                eligible.push(occupant);
            } else {
                later.add(since_us, occupant.local_milli);
            }
        }
        if let Some(at_us) = later.frees_us(missing_milli.saturating_sub(now_milli)) {
            keep_earliest(&mut self.replan_at_us, at_us);
        }
        if missing_milli == 0 {
            return Some((Loss::default(), 0, &row.node));
        }
        if now_milli < missing_milli || self.allowed_milli(eligible) < missing_milli {
            return None;
        }

        // This reads the runs, so it comes last.
        let count = eligible.len();
        eligible.retain(|occupant| !self.lacks_checkpoint(occupant));
        (eligible.len() == count || self.allowed_milli(eligible) >= missing_milli)
            .then(|| (self.min_loss(eligible, missing_milli), 1, &row.node))
    }

    /// Returns whether only time slicing could preempt the run, and the run cannot be time-sliced.
    fn lacks_checkpoint(&self, occupant: &Occupant) -> bool {
        let is_time_slice = match self.rules[occupant.tenant] {
            Some(VictimRule::Own { priority, .. }) => occupant.priority == priority,
            Some(VictimRule::FairShare { spare, .. }) => {
                Some(occupant.held_milli) > spare.above_share_milli
            }
            _ => false,
        };
        is_time_slice
            && occupant.held_milli > 0
            && self.state.rules() >= CHECKPOINTS_LEVEL
            && !self
                .state
                .runs()
                .get(&occupant.run)
                .is_some_and(Run::is_restartable)
    }

    /// Returns the total milli-GPUs of these runs that the rules allow preempting.
    fn allowed_milli(&self, eligible: &mut [&Occupant]) -> u64 {
        eligible.sort_unstable_by_key(|occupant| occupant.tenant);
        let of_tenant = |runs: &[&Occupant]| {
            let sizes = || runs.iter().map(|occupant| occupant.local_milli);
            let max = self.rules[runs[0].tenant]?.max_milli(sizes().max()?);
            Some(max.min(sizes().sum()))
        };
        let tenants = eligible.chunk_by(|one, other| one.tenant == other.tenant);
        tenants.filter_map(of_tenant).sum()
    }

    /// Returns a lower bound on the loss of freeing `missing_milli` from these runs.
    fn min_loss(&self, eligible: &mut [&Occupant], missing_milli: u64) -> Loss {
        let tier_of = |occupant: &Occupant| self.order.tier(&occupant.progression);
        eligible.sort_unstable_by_key(|occupant| tier_of(occupant));
        let (mut tier, mut freed_milli, mut work) = (0, 0, u128::MAX);
        for occupant in eligible {
            if freed_milli >= missing_milli && tier_of(occupant) > tier {
                break;
            }
            tier = tier_of(occupant);
            freed_milli += occupant.local_milli;
            let run = self.state.runs().get(&occupant.run);
            work = work.min(run.map_or(0, |run| self.order.cost(run)));
        }
        Loss { tier, work }
    }
}

/// The runs on a node that will become preemptible later.
#[derive(Default)]
struct FutureVictims {
    /// When the first and the last of the runs become preemptible.
    span_us: Option<(u64, u64)>,
    milli: u64,
    smallest_milli: u64,
}

impl FutureVictims {
    fn add(&mut self, since_us: u64, milli: u64) {
        (self.span_us, self.smallest_milli) = match self.span_us {
            None => (Some((since_us, since_us)), milli),
            Some((first_us, last_us)) => (
                Some((first_us.min(since_us), last_us.max(since_us))),
                self.smallest_milli.min(milli),
            ),
        };
        self.milli += milli;
    }

    /// Returns a lower bound on when the runs can free `missing_milli`, or `None` if they never can.
    fn frees_us(&self, missing_milli: u64) -> Option<u64> {
        let (first_us, last_us) = self.span_us.filter(|_| self.milli >= missing_milli)?;
        let needs_all = self.milli - self.smallest_milli < missing_milli;
        Some(if needs_all { last_us } else { first_us })
    }
}
