//! The nodes on which a claim might find room, each with the least that this could cost.
//!
//! It counts thousandths of devices alone and errs towards yes. Memory, models, CPU and each victim's exact right are
//! checked afterwards, on the cheapest nodes first.

use super::occupancy::{NodeRow, Occupancy, Occupant};
use crate::plan::keep_earliest;
use coordinator_admission::quotas::Surplus;
use coordinator_core::queues::{AgeBound, LAST_LEVEL, LevelSchedule};
use coordinator_core::state::State;
use platform_spec::NodeName;

/// What stopping a run costs. Runs of a lower rank give way first, then those that lose less work.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Loss {
    pub tier: u32,
    /// In thousandths of devices times microseconds.
    pub work: u128,
}

/// What a pool's order says about live runs at one moment.
#[derive(Debug, Clone, Copy)]
pub struct VictimOrder {
    /// Present where the pool takes those first that have had the least.
    pub age_bound: Option<AgeBound>,
    pub now_us: u64,
}

impl VictimOrder {
    /// Where time is shared the latest level gives way first. Elsewhere all runs rank alike.
    pub fn tier(self, run: &LevelSchedule) -> u32 {
        self.age_bound
            .map_or(0, |bound| LAST_LEVEL - run.level(self.now_us, bound))
    }

    fn reaches_us(self, run: &LevelSchedule, level: u32) -> Option<u64> {
        run.reaches_us(level, self.age_bound?)
    }
}

/// Which runs of one tenant a claim may take.
#[derive(Debug, Clone, Copy)]
pub enum VictimRule {
    /// Its own tenant's: those of a lower priority, and those of its priority that are past `level`.
    Own { priority: i32, level: Option<u32> },
    /// Any, until the tenant borrows no more.
    Reclaim { borrowed_milli: u64 },
    /// What the tenant has above its part. With a `level`, none of an earlier level, and whatever it borrows of a later.
    FairShare { spare: Surplus, level: Option<u32> },
}

impl VictimRule {
    /// From when they cover a run; `None`: never.
    fn since_us(self, occupant: &Occupant, order: VictimOrder) -> Option<u64> {
        let reaches = |level: u32| order.reaches_us(&occupant.progression, level);
        let held = Some(occupant.held_milli);
        match self {
            Self::Own { priority, .. } if occupant.priority < priority => Some(0),
            Self::Own { priority, level } if occupant.priority == priority => reaches(level? + 1),
            Self::Own { .. } => None,
            Self::Reclaim { .. } => Some(0),
            Self::FairShare { spare, level } if held <= spare.above_share_milli => {
                level.map_or(Some(0), reaches)
            }
            Self::FairShare { spare, level } if held <= spare.borrowed_milli => reaches(level? + 1),
            Self::FairShare { .. } => None,
        }
    }

    /// The most that they let a claim take, where the largest run holds so much.
    fn max_milli(self, largest_milli: u64) -> u64 {
        match self {
            Self::Own { .. } => u64::MAX,
            // The last run that is taken may be borrowed in part only.
            Self::Reclaim { borrowed_milli } => borrowed_milli.saturating_add(largest_milli),
            Self::FairShare { spare, level: None } => spare.above_share_milli.unwrap_or(0),
            Self::FairShare { spare, .. } => spare.borrowed_milli.unwrap_or(0),
        }
    }
}

/// One claim's search of the table.
pub struct NodeSearch<'a> {
    pub state: &'a State,
    pub order: VictimOrder,
    /// By the number of a tenant.
    pub rules: Vec<Option<VictimRule>>,
    /// Thousandths of devices that one member asks for.
    pub needed_milli: u64,
    /// The first moment at which time alone may change the result.
    pub replan_at_us: Option<u64>,
}

/// A node, with the least loss and the fewest victims by which it could hold a member.
pub type ShortlistEntry<'a> = (Loss, usize, &'a NodeName);

impl NodeSearch<'_> {
    /// Looks at these nodes, and at all with runs of the tenants that it has terms for.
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
        let minimum_run_us = self.state.policy().minimum_run_ms.saturating_mul(1000);
        let (mut now_milli, mut later) = (0, FutureVictims::default());
        eligible.clear();
        for occupant in &row.occupants {
            let rule = self.rules[occupant.tenant];
            let Some(since_us) = rule.and_then(|rule| rule.since_us(occupant, self.order)) else {
                continue;
            };
            let placed_us = occupant.progression.placed_us();
            let since_us = since_us.max(placed_us.saturating_add(minimum_run_us));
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
        (now_milli >= missing_milli && self.allowed_milli(eligible) >= missing_milli)
            .then(|| (self.min_loss(eligible, missing_milli), 1, &row.node))
    }

    /// How much of these runs the terms let it take together.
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

    /// No runs among these that free so much lose less.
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
            work = work.min(run.map_or(0, |run| run.unsaved_work(self.order.now_us)));
        }
        Loss { tier, work }
    }
}

/// The runs of a node that may be taken later and not yet.
#[derive(Default)]
struct FutureVictims {
    /// When the first and the last of them may be.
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

    /// A moment before which they do not free so much; `None`: they never do.
    fn frees_us(&self, missing_milli: u64) -> Option<u64> {
        let (first_us, last_us) = self.span_us.filter(|_| self.milli >= missing_milli)?;
        let needs_all = self.milli - self.smallest_milli < missing_milli;
        Some(if needs_all { last_us } else { first_us })
    }
}
