//! Decides which runs may use reserved nodes and GPUs. `apply` and the planner both use these rules.

use super::types::{AdvanceReservation, Applicant, Displacement, STOP_GRACE_US};
use crate::nodes::Node;
use crate::placement::RankPlacement;
use crate::runs::{Rank, Run};
use crate::state::State;
use platform_spec::{RunId, TenantName};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

impl State {
    /// Current and future reservations, by name.
    pub fn advance_reservations(&self) -> &BTreeMap<String, AdvanceReservation> {
        &self.reservations
    }

    /// Whether the reservation is for `tenant` or for one of its ancestors.
    pub fn is_reserved_for(&self, reservation: &AdvanceReservation, tenant: &TenantName) -> bool {
        reservation
            .tenant
            .as_ref()
            .is_some_and(|owner| self.is_in_subtree(tenant, owner))
    }

    /// Returns the reservations that keep a run out at any of the placement times in `placed_us`.
    pub fn reservations_closed_to<'a>(
        &'a self,
        applicant: Applicant<'a>,
        placed_us: RangeInclusive<u64>,
    ) -> impl Iterator<Item = &'a AdvanceReservation> {
        self.reservations.values().filter(move |reservation| {
            *placed_us.start() < reservation.until_us
                && !reservation.can_be_left_in_time(applicant, *placed_us.end())
                && !self.is_reserved_for(reservation, applicant.tenant)
        })
    }

    /// Returns the node with the devices withheld that reservations close to the run, or `None` if all of it is closed.
    pub fn node_as_seen_by<'a>(
        &self,
        node: &'a Node,
        run: &Run,
        now_us: u64,
    ) -> Option<Cow<'a, Node>> {
        self.open_part_of(Cow::Borrowed(node), run.into(), now_us..=now_us)
    }

    /// Like [`Self::node_as_seen_by`], for a run that can start only when its victims' grace period is over.
    pub fn node_as_seen_by_preemptor<'a>(
        &self,
        node: Cow<'a, Node>,
        run: &Run,
        now_us: u64,
    ) -> Option<Cow<'a, Node>> {
        self.open_part_of(
            node,
            run.into(),
            now_us..=now_us.saturating_add(STOP_GRACE_US),
        )
    }

    /// Like [`Self::node_as_seen_by`], for a run that may be placed at any time in `placed_us`.
    pub fn open_part_of<'a>(
        &self,
        mut node: Cow<'a, Node>,
        applicant: Applicant<'_>,
        placed_us: RangeInclusive<u64>,
    ) -> Option<Cow<'a, Node>> {
        for reservation in self.reservations_closed_to(applicant, placed_us) {
            if reservation.has_entire_node(&node.description.name) {
                return None;
            }
            let Some(reserved) = reservation.nodes.get(&node.description.name) else {
                continue;
            };

            let node = node.to_mut();
            for (device, grants) in node.description.devices.iter().zip(&mut node.devices) {
                grants.is_withheld |= reserved.contains(&device.id);
            }
        }
        Some(node)
    }

    /// Returns a reservation that forbids placing the run on these devices now.
    pub fn reservation_against<'a>(
        &'a self,
        run: &'a Run,
        ranks: &[RankPlacement],
        now_us: u64,
    ) -> Option<&'a AdvanceReservation> {
        self.reservations_closed_to(run.into(), now_us..=now_us)
            .find(|reservation| {
                ranks
                    .iter()
                    .any(|rank| reservation.intersects(&rank.node, &rank.devices))
            })
    }

    /// Returns the first reservation that an active run would violate by running until `end_us`. Preemptible runs and
    /// replicas violate none, because they are stopped or moved in time.
    pub fn reservation_in_the_way(&self, run: &Run, end_us: u64) -> Option<&AdvanceReservation> {
        if Displacement::of(&run.spec) != Displacement::Evict {
            return None;
        }

        self.reservations
            .values()
            .filter(|reservation| self.time_us < reservation.until_us)
            .filter(|reservation| end_us.saturating_add(STOP_GRACE_US) > reservation.from_us)
            .filter(|reservation| self.is_guest_in(reservation, run))
            .min_by_key(|reservation| reservation.from_us)
    }

    /// Whether the run holds a part of a reservation that is not for its tenant.
    fn is_guest_in(&self, reservation: &AdvanceReservation, run: &Run) -> bool {
        run.live_ranks().any(|rank| reservation.is_used_by(rank))
            && !self.is_reserved_for(reservation, &run.tenant)
    }

    /// Whether a replica must be replaced elsewhere because a reservation is about to start.
    pub(crate) fn must_leave_reservation(&self, run: &Run) -> bool {
        self.reservations
            .values()
            .any(|reservation| reservation.is_vacating && self.is_guest_in(reservation, run))
    }

    /// Whether all of `victim` runs in active reservations of its tenant that the preemptor's tenant may not use.
    /// A part is not enough, or one reserved GPU could keep any number of borrowed ones from their owners.
    pub fn is_protected_by_reservation(&self, victim: &Run, preemptor: &Run, now_us: u64) -> bool {
        if self.reservations.is_empty() {
            return false;
        }

        let protecting = || {
            self.reservations.values().filter(|reservation| {
                reservation.is_active(now_us)
                    && self.is_reserved_for(reservation, &victim.tenant)
                    && !self.is_reserved_for(reservation, &preemptor.tenant)
            })
        };
        let is_inside = |rank: &Rank| {
            let is_reserved =
                |device| protecting().any(|reservation| reservation.has_device(&rank.node, device));
            protecting().any(|reservation| reservation.is_used_by(rank))
                && rank.devices.iter().all(|grant| is_reserved(&grant.device))
        };
        victim.live_ranks().all(is_inside)
    }

    /// Returns the runs that hold a part of the reservation now, in submission order.
    pub fn runs_in_reservation(&self, reservation: &AdvanceReservation) -> Vec<&Run> {
        let nodes = reservation
            .nodes
            .keys()
            .filter_map(|name| self.nodes.get(name));
        let ids: BTreeSet<RunId> = nodes
            .flat_map(|node| &node.members)
            .map(|key| key.run)
            .collect();
        ids.iter()
            .filter_map(|id| self.runs.get(id))
            .filter(|run| run.live_ranks().any(|rank| reservation.is_used_by(rank)))
            .collect()
    }

    /// Returns how an active run on the reservation's devices would have to leave. `None` if it may stay, is already
    /// stopping, or reaches its time limit first.
    pub fn displacement(
        &self,
        reservation: &AdvanceReservation,
        run: &Run,
        now_us: u64,
    ) -> Option<Displacement> {
        let started_us = run.last_attempt()?.started_us.unwrap_or(now_us);
        let ends_in_time = reservation
            .latest_start_us(run)
            .is_some_and(|latest_us| started_us <= latest_us);
        if ends_in_time
            || run.stop_reason().is_some()
            || self.is_reserved_for(reservation, &run.tenant)
        {
            return None;
        }
        Some(Displacement::of(&run.spec))
    }
}
