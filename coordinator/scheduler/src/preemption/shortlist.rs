//! The nodes on which a claim might find room, each with the least that this could cost.
//!
//! It counts thousandths of devices alone and errs towards yes. Memory, models, CPU and each victim's exact right are
//! checked afterwards, on the cheapest nodes first.

use super::occupancy::{Occupancy, Occupant, Row};
use crate::plan::keep_earliest;
use coordinator_admission::quotas::Spare;
use coordinator_core::queues::{AgeBound, LAST_LEVEL, Progression};
use coordinator_core::state::State;
use platform_spec::NodeName;

/// What stopping a run costs. Runs of a lower rank give way first, then those that lose less work.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Loss {
    pub rank: u32,
    /// In thousandths of devices times microseconds.
    pub work: u128,
}

/// What a pool's order says about live runs at one moment.
#[derive(Debug, Clone, Copy)]
pub struct Ranking {
    /// Present where the pool takes those first that have had the least.
    pub age_bound: Option<AgeBound>,
    pub now_us: u64,
}

impl Ranking {
    /// Where time is shared the latest level gives way first. Elsewhere all runs rank alike.
    pub fn rank(self, run: &Progression) -> u32 {
        self.age_bound
            .map_or(0, |bound| LAST_LEVEL - run.level(self.now_us, bound))
    }

    fn reaches_us(self, run: &Progression, level: u32) -> Option<u64> {
        run.reaches_us(level, self.age_bound?)
    }
}

/// Which runs of one tenant a claim may take.
#[derive(Debug, Clone, Copy)]
pub enum Terms {
    /// Its own tenant's: those of a lower priority, and those of its priority that are past `level`.
    Own { priority: i32, level: Option<u32> },
    /// Any, until the tenant borrows no more.
    Owed { borrowed_milli: u64 },
    /// What the tenant has above its part. With a `level`, none of an earlier level, and whatever it borrows of a later.
    Shared { spare: Spare, level: Option<u32> },
}

impl Terms {
    /// From when they cover a run; `None`: never.
    fn since_us(self, occupant: &Occupant, ranking: Ranking) -> Option<u64> {
        let reaches = |level: u32| ranking.reaches_us(&occupant.progression, level);
        let held = Some(occupant.held_milli);
        match self {
            Self::Own { priority, .. } if occupant.priority < priority => Some(0),
            Self::Own { priority, level } if occupant.priority == priority => reaches(level? + 1),
            Self::Own { .. } => None,
            Self::Owed { .. } => Some(0),
            Self::Shared { spare, level } if held <= spare.above_part_milli => {
                level.map_or(Some(0), reaches)
            }
            Self::Shared { spare, level } if held <= spare.borrowed_milli => reaches(level? + 1),
            Self::Shared { .. } => None,
        }
    }

    /// The most that they let a claim take, where the largest run holds so much.
    fn most_milli(self, largest_milli: u64) -> u64 {
        match self {
            Self::Own { .. } => u64::MAX,
            // The last run that is taken may be borrowed in part only.
            Self::Owed { borrowed_milli } => borrowed_milli.saturating_add(largest_milli),
            Self::Shared { spare, level: None } => spare.above_part_milli.unwrap_or(0),
            Self::Shared { spare, .. } => spare.borrowed_milli.unwrap_or(0),
        }
    }
}

/// One claim's search of the table.
pub struct Search<'a> {
    pub state: &'a State,
    pub ranking: Ranking,
    /// By the number of a tenant.
    pub terms: Vec<Option<Terms>>,
    /// Thousandths of devices that one member asks for.
    pub needed_milli: u64,
    /// The first moment at which time alone may change the result.
    pub again_at_us: Option<u64>,
}

/// A node, with the least loss and the fewest victims by which it could hold a member.
pub type Listed<'a> = (Loss, usize, &'a NodeName);

impl Search<'_> {
    /// Looks at these nodes, and at all with runs of the tenants that it has terms for.
    pub fn shortlist<'o, 'n>(
        &mut self,
        occupancy: &'o Occupancy,
        nodes: impl Iterator<Item = &'n NodeName>,
    ) -> Vec<Listed<'o>> {
        let tenants = (0..self.terms.len()).filter(|tenant| self.terms[*tenant].is_some());
        let rows: Vec<&Row> = occupancy.rows(nodes, tenants).collect();
        let mut takeable = Vec::new();
        rows.into_iter()
            .filter_map(|row| self.look_at(row, &mut takeable))
            .collect()
    }

    fn look_at<'o>(
        &mut self,
        row: &'o Row,
        takeable: &mut Vec<&'o Occupant>,
    ) -> Option<Listed<'o>> {
        let missing_milli = self.needed_milli.saturating_sub(row.loose_milli);
        let minimum_run_us = self.state.policy().minimum_run_ms.saturating_mul(1000);
        let (mut now_milli, mut later) = (0, Later::default());
        takeable.clear();
        for occupant in &row.occupants {
            let terms = self.terms[occupant.tenant];
            let Some(since_us) = terms.and_then(|terms| terms.since_us(occupant, self.ranking))
            else {
                continue;
            };
            let placed_us = occupant.progression.placed_us();
            let since_us = since_us.max(placed_us.saturating_add(minimum_run_us));
            if since_us <= self.ranking.now_us {
                now_milli += occupant.here_milli;
                takeable.push(occupant);
            } else {
                later.add(since_us, occupant.here_milli);
            }
        }
        if let Some(at_us) = later.frees_us(missing_milli.saturating_sub(now_milli)) {
            keep_earliest(&mut self.again_at_us, at_us);
        }
        if missing_milli == 0 {
            return Some((Loss::default(), 0, &row.node));
        }
        (now_milli >= missing_milli && self.within_terms_milli(takeable) >= missing_milli)
            .then(|| (self.least_loss(takeable, missing_milli), 1, &row.node))
    }

    /// How much of these runs the terms let it take together.
    fn within_terms_milli(&self, takeable: &mut [&Occupant]) -> u64 {
        takeable.sort_unstable_by_key(|occupant| occupant.tenant);
        let of_tenant = |runs: &[&Occupant]| {
            let here = || runs.iter().map(|occupant| occupant.here_milli);
            let most = self.terms[runs[0].tenant]?.most_milli(here().max()?);
            Some(most.min(here().sum()))
        };
        let tenants = takeable.chunk_by(|one, other| one.tenant == other.tenant);
        tenants.filter_map(of_tenant).sum()
    }

    /// No runs among these that free so much lose less.
    fn least_loss(&self, takeable: &mut [&Occupant], missing_milli: u64) -> Loss {
        let rank_of = |occupant: &Occupant| self.ranking.rank(&occupant.progression);
        takeable.sort_unstable_by_key(|occupant| rank_of(occupant));
        let (mut rank, mut freed_milli, mut work) = (0, 0, u128::MAX);
        for occupant in takeable {
            if freed_milli >= missing_milli && rank_of(occupant) > rank {
                break;
            }
            rank = rank_of(occupant);
            freed_milli += occupant.here_milli;
            let run = self.state.runs().get(&occupant.run);
            work = work.min(run.map_or(0, |run| run.unsaved_work(self.ranking.now_us)));
        }
        Loss { rank, work }
    }
}

/// The runs of a node that may be taken later and not yet.
#[derive(Default)]
struct Later {
    /// When the first and the last of them may be.
    span_us: Option<(u64, u64)>,
    milli: u64,
    smallest_milli: u64,
}

impl Later {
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
