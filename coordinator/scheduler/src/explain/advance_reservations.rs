//! Explains how advance reservations keep a run from starting.

use super::waiting::{WaitKind, WaitReason};
use crate::fit::fits_empty;
use coordinator_core::nodes::Node;
use coordinator_core::reservations::{AdvanceReservation, Applicant, Displacement};
use coordinator_core::state::State;
use platform_spec::{PoolName, RankDemand};
use std::borrow::Cow;

const MAX_LISTED: usize = 3;

/// The reservations that are closed to a run, on nodes of one pool that could otherwise hold it.
pub struct ClosedReservations<'a> {
    state: &'a State,
    applicant: Applicant<'a>,
    pool: &'a PoolName,
    variants: &'a [RankDemand],
    /// Sorted by start.
    closed: Vec<&'a AdvanceReservation>,
}

impl<'a> ClosedReservations<'a> {
    pub fn new(
        state: &'a State,
        applicant: Applicant<'a>,
        pool: &'a PoolName,
        variants: &'a [RankDemand],
    ) -> Self {
        let is_suitable = |node: &Node| {
            node.description.pool == *pool
                && variants
                    .iter()
                    .any(|demand| fits_empty(node, demand).is_ok())
        };
        let mut closed: Vec<&AdvanceReservation> = state
            .reservations_closed_to(applicant, state.time_us()..=state.time_us())
            .filter(|reservation| reservation.gpus.is_none() || applicant.spec.gpu_milli() > 0)
            .filter(|reservation| {
                reservation
                    .nodes
                    .keys()
                    .filter_map(|name| state.nodes().get(name))
                    .any(is_suitable)
            })
            .collect();
        closed.sort_by_key(|reservation| reservation.from_us);

        Self {
            state,
            applicant,
            pool,
            variants,
            closed,
        }
    }

    pub fn open_part_of<'n>(&self, node: &'n Node) -> Option<Cow<'n, Node>> {
        let now_us = self.state.time_us();
        self.state
            .open_part_of(Cow::Borrowed(node), self.applicant, now_us..=now_us)
    }

    /// Describes the first few reservations.
    pub fn reasons(&self) -> Vec<String> {
        let describe = |reservation: &&AdvanceReservation| {
            let (count, noun) = match &reservation.gpus {
                Some(gpus) => (gpus.count as usize, "GPU"),
                None => (reservation.nodes.len(), "node"),
            };
            let plural = if count == 1 { "" } else { "s" };
            let period = reservation.describe(&self.state.policy().time_zone);
            format!(
                "reservation {} has {count} {noun}{plural} {period}",
                reservation.name
            )
        };
        self.closed.iter().take(MAX_LISTED).map(describe).collect()
    }

    /// Returns an explanation if only the reservations keep the run from fitting an otherwise empty pool.
    pub fn blocking(&self) -> Option<WaitReason> {
        let first = self.closed.first()?;
        let nodes = || {
            self.state
                .nodes()
                .values()
                .filter(|node| node.is_ready() && node.description.pool == *self.pool)
        };
        let is_enough = |fits: &dyn Fn(&Node, &RankDemand) -> bool| {
            let ranks = self.applicant.spec.nodes as usize;
            self.variants
                .iter()
                .any(|demand| nodes().filter(|node| fits(node, demand)).count() >= ranks)
        };
        let fits_pool = is_enough(&|node, demand| fits_empty(node, demand).is_ok());
        let fits_outside = is_enough(&|node, demand| {
            self.open_part_of(node)
                .is_some_and(|open| fits_empty(&open, demand).is_ok())
        });
        if !fits_pool || fits_outside {
            return None;
        }

        let name = &first.name;
        let now_us = self.state.time_us();
        let could_start = Displacement::of(self.applicant.spec) == Displacement::Evict
            && !first.is_closed_to_others(now_us);
        let (summary, hint) = if could_start {
            (
                format!("the run cannot be preempted, and might not end before reservation {name} starts"),
                "resubmit without --no-preempt, or set a --time-limit that ends a minute before the reservation starts".to_owned(),
            )
        } else {
            let until = self.state.policy().time_zone.text(first.until_us);
            (
                format!("the capacity that the run needs is in reservation {name} until {until}"),
                format!("the run stays queued; for details: platform reservations show {name}"),
            )
        };
        Some(WaitReason {
            tier: WaitKind::WaitingForReserved,
            summary,
            reasons: self.reasons(),
            hint: Some(hint),
        })
    }
}
