//! Chooses the nodes to reserve for a waiting run, and decides which other runs may use them meanwhile (backfill).

use super::availability::{AvailabilityCache, Candidate};
use super::holders::{Allocation, LIMIT_OVERHEAD_US, UNKNOWN_US};
use super::offers::{Slot, earliest_slot};
use coordinator_core::placement::{Placement, RankPlacement};
use coordinator_core::runs::Run;
use coordinator_core::state::State;
use platform_spec::{NodeName, RankDemand, RunId};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum reservations per pool. Each withholds devices from all runs later in the scheduling order.
pub const MAX_RESERVATIONS: usize = 4;

/// Age bounds after which a borrower no longer waits for others' reservations, which may never start.
const BOUNDS_UNTIL_STARVED: u64 = 14;

/// Devices reserved for a waiting run.
#[derive(Debug, Clone, PartialEq)]
pub struct Reservation {
    pub run: RunId,
    /// Whether the run is within quota. If not, the reservation keeps out only runs that also borrow.
    pub guaranteed: bool,
    /// The chosen device model, if the pool has per-model quotas.
    pub model: Option<String>,
    /// The reserved node and devices of each rank.
    pub ranks: Vec<RankPlacement>,
    /// Latest start time, or `None` if a blocking run has no time limit.
    pub start_us: Option<u64>,
    /// Other runs may use the reserved devices if they end by this time.
    pub backfill_until_us: u64,
}

impl Reservation {
    /// Returns whether `run`, if placed now, would end early enough to be allowed to use the reserved devices.
    pub fn allows_backfill(&self, run: &Run, now_us: u64) -> bool {
        run.time_limit_ms().is_some() && end_if_placed_us(run, now_us) <= self.backfill_until_us
    }

    /// Returns whether this reservation reclaims quota from borrowers that can be preempted now. The run then picks the
    /// cheapest victims anywhere and does not need these particular devices.
    pub fn can_reclaim_now(&self, state: &State, now_us: u64) -> bool {
        let is_due = |run: &Run| due_us(state, run) <= now_us;
        let grace_end_us = now_us.saturating_add(GRACE_US);
        !state.runs().get(&self.run).is_some_and(is_due)
            && self
                .start_us
                .is_some_and(|start_us| start_us <= grace_end_us)
    }

    /// Returns the longest time limit, in milliseconds, with which another run may use the reserved devices.
    pub fn max_backfill_ms(&self, now_us: u64) -> Option<u64> {
        self.backfill_until_us
            .checked_sub(now_us.saturating_add(LIMIT_OVERHEAD_US))
            .map(|left_us| left_us / 1000)
            .filter(|limit_ms| *limit_ms > 0)
    }
}

/// Makes the reservations of one plan in one pool.
pub struct Reserver<'a> {
    pub(crate) state: &'a State,
    pub(crate) now_us: u64,
    availability: &'a mut AvailabilityCache,
    /// The plan's placements and reservations so far, by node.
    pub(crate) planned: BTreeMap<NodeName, Vec<Allocation>>,
    /// Number of placements and reservations already recorded in `planned`.
    counted: (usize, usize),
    /// Searches whose result a borrower could not reserve. They count against the maximum, to bound the cost of a plan.
    declined: usize,
}

/// Returns when a blocked run may get a reservation. A time-sharing pool lets other runs overtake a run that was
/// demoted for its GPU usage, so a demoted run gets no reservation until it is overdue.
pub fn due_us(state: &State, run: &Run) -> u64 {
    let place = state.queues().position(run.id);
    if place.is_some_and(|place| place.level() > 1) {
        return u64::MAX;
    }
    run.waiting_since_us()
        .saturating_add(state.policy().reservation_after_ms.saturating_mul(1000))
}

impl<'a> Reserver<'a> {
    pub fn new(state: &'a State, now_us: u64, availability: &'a mut AvailabilityCache) -> Self {
        Self {
            state,
            now_us,
            availability,
            planned: BTreeMap::new(),
            counted: (0, 0),
            declined: 0,
        }
    }

    /// Reserves the nodes on which all ranks can start soonest, given the plan's placements and reservations. Returns
    /// `None` if too few nodes could ever fit a rank, or if a borrower must wait for its turn.
    pub fn reserve(
        &mut self,
        run: &Run,
        (demand, guaranteed): (&RankDemand, bool),
        placed: &[Placement],
        reserved: &[Reservation],
        is_available: impl Fn(&NodeName) -> bool,
    ) -> Option<Reservation> {
        // With quotas per GPU model, `guaranteed` can be false for a run within its quota.
        let is_owner =
            || demand.only_model.is_some() && self.state.is_within_quota(run, demand, |_, _| 0);
        let may_drain = guaranteed || is_owner() || self.may_borrower_drain(run, reserved);
        if !may_drain && reserved.len() + self.declined >= MAX_RESERVATIONS {
            return None;
        }

        self.record_plan(placed, reserved);
        self.availability.refresh(self.state, demand, self.now_us);
        let chosen = self.soonest(run, demand, is_available)?;
        let (start_us, ..) = *chosen.last()?;
        if start_us == UNKNOWN_US && !may_drain {
            self.declined += 1;
            return None;
        }

        Some(Reservation {
            run: run.id,
            guaranteed,
            model: demand.only_model.clone(),
            start_us: (start_us != UNKNOWN_US).then_some(start_us),
            backfill_until_us: self.backfill_until_us(run, demand, &chosen),
            ranks: chosen
                .into_iter()
                .map(|(_, _, name)| self.placement(run, demand, name))
                .collect(),
        })
    }

    /// Returns whether a borrower may reserve nodes whose runs have no time limit. Such nodes stay partly idle for an
    /// unknown time, and a few of them hold all the gaps in which small runs could start. So borrowers take turns.
    fn may_borrower_drain(&self, run: &Run, reserved: &[Reservation]) -> bool {
        let Some(pool) = run
            .spec
            .pool
            .as_ref()
            .and_then(|name| self.state.pools().get(name))
        else {
            return true;
        };

        let waited_ms = self.now_us.saturating_sub(run.waiting_since_us()) / 1000;
        reserved.iter().all(|other| other.guaranteed || other.start_us.is_some())
            || waited_ms >= pool.age_bound_ms.saturating_mul(BOUNDS_UNTIL_STARVED)
            || run.spec.precedence().is_some()
            // Time slicing makes room for small runs.
            || self.state.time_sharing_bound(&pool.name).is_some()
    }

    /// Records the placements and reservations added since the last call.
    pub(crate) fn record_plan(&mut self, placed: &[Placement], reserved: &[Reservation]) {
        let (placed_before, reserved_before) = self.counted;
        self.counted = (placed.len(), reserved.len());
        for placement in placed.iter().skip(placed_before) {
            if let Some(run) = self.state.runs().get(&placement.run) {
                let end_us = end_if_placed_us(run, self.now_us);
                self.record_ranks(run, &placement.members, end_us);
            }
        }
        // Reserved devices count as busy until the run that reserved them would end.
        for reserved in reserved.iter().skip(reserved_before) {
            if let Some(run) = self.state.runs().get(&reserved.run) {
                let end_us = reserved
                    .start_us
                    .map_or(UNKNOWN_US, |start_us| end_if_placed_us(run, start_us));
                self.record_ranks(run, &reserved.ranks, end_us);
            }
        }
    }

    fn record_ranks(&mut self, run: &Run, ranks: &[RankPlacement], end_us: u64) {
        for rank in ranks {
            if let Some(node) = self.state.nodes().get(&rank.node) {
                let demand = self.state.demand_in(&node.description.pool, &run.spec);
                let allocation = Allocation::planned(node, &demand, rank, end_us, self.now_us);
                let planned = self.planned.entry(rank.node.clone()).or_default();
                planned.push(allocation);
            }
        }
    }

    /// Returns one node for each rank, in the order in which they become available.
    fn soonest(
        &self,
        run: &Run,
        demand: &RankDemand,
        is_available: impl Fn(&NodeName) -> bool,
    ) -> Option<Vec<Candidate<'_>>> {
        let (order, _) = self.availability.last()?;
        let ranks = run.spec.nodes as usize;
        if ranks == 0 || order.len() < ranks {
            return None;
        }
        let mut cached = order.soonest().peekable();
        // Planned runs can only delay a node, so recompute its start time only when it is the earliest candidate.
        let mut changed: BTreeSet<Candidate<'_>> = BTreeSet::new();
        let mut chosen = Vec::with_capacity(ranks);
        while chosen.len() < ranks {
            let next =
                match (cached.peek(), changed.first()) {
                    (Some(unchanged), Some(first)) if first < unchanged => changed.pop_first(),
                    (None, _) => changed.pop_first(),
                    _ => {
                        let candidate = cached.next()?;
                        let (_, _, name) = candidate;
                        if !is_available(name) {
                            continue;
                        }
                        let mut reservations = self.state.advance_reservations().values();
                        if self.planned.contains_key(name)
                            || reservations.any(|reserved| reserved.nodes.contains_key(name))
                        {
                            let slot = self.slot_on(run, demand, name);
                            changed.extend(slot.map(|slot| {
                                (slot.start_us(self.now_us), slot.blocking_milli, name)
                            }));
                            continue;
                        }
                        Some(candidate)
                    }
                };
            chosen.push(next?);
        }
        Some(chosen)
    }

    /// Returns when and on which devices a rank first fits a node, given the plan's placements and reservations.
    fn slot_on(&self, run: &Run, demand: &RankDemand, name: &NodeName) -> Option<Slot> {
        let node = self.state.nodes().get(name)?;
        let (_, allocations) = self.availability.last()?;
        let planned = self.planned.get(name).into_iter().flatten();
        let allocations = allocations.get(name).into_iter().flatten().chain(planned);
        let slot_if_open_until = |until_us: u64| {
            let open =
                self.state
                    .open_part_of(Cow::Borrowed(node), run.into(), self.now_us..=until_us)?;
            earliest_slot(&open, demand, allocations.clone(), self.now_us)
        };

        let slot = slot_if_open_until(self.now_us)?;
        let start_us = slot.start_us(self.now_us);
        if start_us == UNKNOWN_US || self.state.advance_reservations().is_empty() {
            return Some(slot);
        }
        // Keeping devices idle is pointless if an advance reservation closes them before the run can start.
        slot_if_open_until(start_us)
    }

    fn placement(&self, run: &Run, demand: &RankDemand, name: &NodeName) -> RankPlacement {
        let described = self.state.nodes().get(name);
        let slot = self.slot_on(run, demand, name);
        RankPlacement {
            node: name.clone(),
            devices: described
                .zip(slot)
                .into_iter()
                .flat_map(|(node, slot)| {
                    let devices = &node.description.devices;
                    let id = |position: usize| devices[position].id.clone();
                    slot.devices.into_iter().map(id)
                })
                .collect(),
        }
    }

    /// Returns the time by which a run must end to use the reserved devices. Considers only runs placed before the
    /// reservation became due. If any of those has no time limit, returns `reservation_after_ms` from now.
    fn backfill_until_us(&self, run: &Run, demand: &RankDemand, chosen: &[Candidate<'_>]) -> u64 {
        let due_us = due_us(self.state, run);
        let mut until_us = self.now_us;
        for &(_, _, name) in chosen {
            let Some((node, (_, allocations))) =
                self.state.nodes().get(name).zip(self.availability.last())
            else {
                continue;
            };
            let allocations = allocations.get(name).into_iter().flatten();
            let earlier = allocations.filter(|allocation| allocation.placed_us < due_us);
            until_us = until_us.max(
                earliest_slot(node, demand, earlier, self.now_us)
                    .map_or(UNKNOWN_US, |slot| slot.start_us(self.now_us)),
            );
        }
        if until_us == UNKNOWN_US {
            let after_us = self
                .state
                .policy()
                .reservation_after_ms
                .saturating_mul(1000);
            return self.now_us.saturating_add(after_us);
        }
        until_us
    }
}

/// Returns the latest end time of a run placed at `now_us`.
fn end_if_placed_us(run: &Run, now_us: u64) -> u64 {
    run.time_limit_ms().map_or(UNKNOWN_US, |limit_ms| {
        now_us
            .saturating_add(LIMIT_OVERHEAD_US)
            .saturating_add(limit_ms.saturating_mul(1000))
    })
}

/// Grace period that agents give a preempted run to save its work.
pub const GRACE_US: u64 = 30_000_000;
