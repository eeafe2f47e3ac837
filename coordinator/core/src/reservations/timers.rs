//! Vacates reservations before they start, and removes them when they end.
//!
//! The timers are computed from the stored reservations, so they survive a restart and a change of leader.

use super::types::AdvanceReservation;
use crate::audit::Record;
use crate::runs::{Run, StopReason};
use crate::state::{Event, State};
use platform_spec::RunId;

/// Actor of the audit entries for changes that no user requested.
pub(super) const ACTOR: &str = "leader";

impl State {
    /// Returns when a `Tick` must next move replicas, stop a run or end a reservation.
    pub fn next_reservation_timer_us(&self) -> Option<u64> {
        let next_us = |reservation: &AdvanceReservation| {
            if !reservation.is_vacating {
                return reservation.vacate_from_us();
            }
            let stops = self.pending_stops(reservation).into_iter();
            stops
                .map(|(at_us, _)| at_us)
                .fold(reservation.until_us, u64::min)
        };
        self.reservations.values().map(next_us).min()
    }

    /// Returns the runs of other tenants on the reservation, each with the time at which it is stopped.
    fn pending_stops(&self, reservation: &AdvanceReservation) -> Vec<(u64, RunId)> {
        let stop_us = |run: &Run| {
            let stop_us = reservation.stop_us(&run.spec);
            let started_us = run.last_attempt().and_then(|attempt| attempt.started_us);
            match (reservation.latest_start_us(run), started_us) {
                // Its time limit comes first. The timer matters only if its node fails to enforce that.
                (Some(latest_us), Some(started_us)) if started_us <= latest_us => {
                    reservation.from_us
                }
                // It is still being prepared, and may yet start early enough.
                (Some(latest_us), None) => stop_us.max(latest_us),
                _ => stop_us,
            }
        };

        self.runs_in_reservation(reservation)
            .into_iter()
            .filter(|run| {
                run.stop_reason().is_none() && !self.is_reserved_for(reservation, &run.tenant)
            })
            .map(|run| (stop_us(run), run.id))
            .collect()
    }

    pub(crate) fn expire_reservation_timers(&mut self) -> Vec<Event> {
        self.remove_ended_reservations();
        self.replace_unavailable_gpus();
        for reservation in self.reservations.values_mut() {
            reservation.is_vacating = reservation.vacate_from_us() <= self.time_us;
        }

        let mut due = Vec::new();
        for reservation in self
            .reservations
            .values()
            .filter(|reservation| reservation.is_vacating)
        {
            let stops = self.pending_stops(reservation).into_iter();
            due.extend(
                stops
                    .filter(|(at_us, _)| *at_us <= self.time_us)
                    .map(|(_, run)| (run, reservation.name.clone())),
            );
        }
        due.into_iter()
            .flat_map(|(run, reservation)| {
                self.stop_attempt(run, StopReason::Reserved { reservation })
            })
            .collect()
    }

    fn remove_ended_reservations(&mut self) {
        let ended = self
            .reservations
            .values()
            .filter(|reservation| reservation.until_us <= self.time_us);
        let names: Vec<String> = ended.map(|reservation| reservation.name.clone()).collect();
        for name in names {
            self.reservations.remove(&name);
            self.push_audit(
                ACTOR,
                "reservation.end",
                name,
                Record::default().into_text(),
            );
        }
    }
}
