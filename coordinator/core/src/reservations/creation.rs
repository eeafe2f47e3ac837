//! Validates a request for a reservation, and resolves it to nodes and GPUs.

use super::selection::add_devices;
use super::types::{AdvanceReservation, Displacement, NewReservation, ReservedGpus};
use crate::state::State;
use coordinator_admission::runs::unknown_pool;
use coordinator_admission::{Rejection, RejectionKind};
use platform_spec::{HOUR_US, PoolName, matches_gpu_model};
use std::collections::BTreeSet;

/// Every placement is compared with every reservation.
const MAX_RESERVATIONS: usize = 256;
const MAX_NAME_BYTES: usize = 63;
const MAX_REASON_BYTES: usize = 500;
/// The start of the year 3000.
const MAX_TIME_US: u64 = 32_503_680_000_000_000;
/// An earlier start is probably a mistyped date, which would stop runs at once.
const MAX_PAST_START_US: u64 = HOUR_US;
const MAX_LISTED: usize = 10;

impl State {
    /// Returns the reservation that the request would create at `now_us`. Call [`Self::check_evictions`] next.
    pub fn resolve_reservation(
        &self,
        request: &NewReservation,
        actor: &str,
        now_us: u64,
    ) -> Result<AdvanceReservation, Rejection> {
        check_form(request)?;
        self.check_reservation_is_new(&request.name)?;
        if let Some(tenant) = &request.tenant {
            self.admission_context(tenant)?;
        }

        let mut reservation = AdvanceReservation {
            name: request.name.clone(),
            tenant: request.tenant.clone(),
            from_us: self.reservation_start_us(request, now_us)?,
            until_us: request.until_us,
            gpus: request.gpus.clone(),
            nodes: request
                .nodes
                .iter()
                .map(|node| (node.clone(), BTreeSet::new()))
                .collect(),
            reason: request.reason.clone(),
            created_by: actor.to_owned(),
            created_us: now_us,
            is_vacating: false,
        };
        match &request.gpus {
            Some(gpus) => self.assign_gpus(&mut reservation, gpus, request.evict)?,
            None => self.check_reserved_nodes(&reservation)?,
        }
        Ok(reservation)
    }

    /// Rejects a new reservation for which non-preemptible runs would have to be stopped.
    pub fn check_evictions(&self, reservation: &AdvanceReservation) -> Result<(), Rejection> {
        let mut runs = self.runs_in_reservation(reservation);
        runs.retain(|run| {
            self.displacement(reservation, run, reservation.created_us) == Some(Displacement::Evict)
        });
        if runs.is_empty() {
            return Ok(());
        }

        let message = format!(
            "{} cannot be preempted, and may still be running when reservation {} starts",
            listed(runs.iter().map(|run| run.id)),
            reservation.name
        );
        Err(Rejection::new(RejectionKind::Conflict, message)
            .hint("add --evict to stop and requeue such runs at the start, or choose other nodes or a later start"))
    }

    fn check_reservation_is_new(&self, name: &str) -> Result<(), Rejection> {
        if self.reservations.contains_key(name) {
            return Err(Rejection::new(
                RejectionKind::Conflict,
                format!("reservation {name} already exists"),
            )
            .hint(format!(
                "choose another name, or first run: platform reservations delete {name}"
            )));
        }
        if self.reservations.len() >= MAX_RESERVATIONS {
            return Err(Rejection::refused(format!(
                "there are already {MAX_RESERVATIONS} reservations, which is the maximum"
            ))
            .hint("delete one; see them with: platform reservations list"));
        }
        Ok(())
    }

    /// Validates the period, and returns its start.
    fn reservation_start_us(
        &self,
        request: &NewReservation,
        now_us: u64,
    ) -> Result<u64, Rejection> {
        let zone = &self.policy.time_zone;
        let from_us = request.from_us.unwrap_or(now_us);
        if from_us.max(request.until_us) >= MAX_TIME_US {
            return Err(Rejection::invalid("the period is too far in the future")
                .allowed("times before the year 3000"));
        }

        let from = zone.text(from_us);
        let until = zone.text(request.until_us);
        if request.until_us <= now_us {
            return Err(
                Rejection::invalid(format!("the end {until} is in the past"))
                    .allowed(format!("a time after {}", zone.text(now_us))),
            );
        }
        if request.until_us <= from_us {
            return Err(Rejection::invalid(format!(
                "the end {until} is not after the start {from}"
            ))
            .hint("durations count from now: --from 2h --until 6h reserves four hours"));
        }
        if from_us.saturating_add(MAX_PAST_START_US) < now_us {
            return Err(
                Rejection::invalid(format!("the start {from} is in the past"))
                    .hint("to start at once, use --from now"),
            );
        }
        Ok(from_us.max(now_us))
    }

    fn check_reserved_nodes(&self, reservation: &AdvanceReservation) -> Result<(), Rejection> {
        for name in reservation.nodes.keys() {
            if let Some(pool) = self.provisioned_pool_of(name) {
                return Err(provisioned_pool(pool));
            }
            self.joined_node(name)?;

            let mut others = self.reservations.values();
            if let Some(other) = others
                .find(|other| other.overlaps_in_time(reservation) && other.nodes.contains_key(name))
            {
                let period = other.describe(&self.policy.time_zone);
                let message = format!(
                    "on node {name}, the period overlaps reservation {} {period}",
                    other.name
                );
                return Err(Rejection::new(RejectionKind::Conflict, message).hint(format!(
                    "choose other nodes or another period, or first run: platform reservations delete {}",
                    other.name
                )));
            }
        }
        Ok(())
    }

    fn assign_gpus(
        &self,
        reservation: &mut AdvanceReservation,
        gpus: &ReservedGpus,
        evict: bool,
    ) -> Result<(), Rejection> {
        self.check_reserved_pool(gpus)?;

        let count = gpus.count as usize;
        let choose = |worst| self.choose_gpus(reservation, count, worst, reservation.created_us);
        let mut chosen = choose(Displacement::Move);
        if evict || chosen.len() < count {
            chosen = choose(Displacement::Evict);
        }
        if chosen.len() < count {
            return Err(self.too_few_gpus(reservation, gpus, chosen.len()));
        }

        add_devices(&mut reservation.nodes, chosen);
        Ok(())
    }

    fn check_reserved_pool(&self, gpus: &ReservedGpus) -> Result<(), Rejection> {
        let pool = &gpus.pool;
        if !self.pools.contains_key(pool) {
            return Err(unknown_pool(pool.as_str(), &self.pools));
        }
        if self.provisioning(pool).is_some() {
            return Err(provisioned_pool(pool));
        }

        let models = self.models_of(pool);
        if models.is_empty() {
            return Err(Rejection::refused(format!("pool {pool} has no GPUs"))
                .hint("choose another with --pool; see them with: platform pools list"));
        }
        match &gpus.model {
            Some(model) if !models.iter().any(|known| matches_gpu_model(known, model)) => {
                Err(Rejection::refused(format!(
                    "pool {pool} has no GPUs of model {:?}",
                    shortened(model)
                ))
                .allowed(listed(models)))
            }
            _ => Ok(()),
        }
    }

    fn too_few_gpus(
        &self,
        reservation: &AdvanceReservation,
        gpus: &ReservedGpus,
        available: usize,
    ) -> Rejection {
        let is_in_pool = |other: &AdvanceReservation| {
            other
                .nodes
                .keys()
                .filter_map(|name| self.nodes.get(name))
                .any(|node| node.description.pool == gpus.pool)
        };
        let overlapping = self
            .reservations
            .values()
            .filter(|other| other.overlaps_in_time(reservation) && is_in_pool(other));
        let overlapping = listed(overlapping.map(|other| &other.name));

        let message = format!(
            "pool {} has only {available} of the {} requested GPUs available",
            gpus.pool, gpus.count
        );
        if overlapping.is_empty() {
            return Rejection::refused(message).hint(
                "only healthy GPUs of ready nodes count; see them with: platform nodes list",
            );
        }
        Rejection::new(RejectionKind::Conflict, format!("{message}: the period overlaps reservation {overlapping}"))
            .hint("request fewer GPUs or another period; see the periods with: platform reservations list")
    }
}

fn check_form(request: &NewReservation) -> Result<(), Rejection> {
    let name = &request.name;
    let is_valid_name = name.len() <= MAX_NAME_BYTES
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name
            .chars()
            .all(|letter| letter.is_ascii_alphanumeric() || "-_.".contains(letter));
    if !is_valid_name {
        return Err(Rejection::invalid(format!("{:?} is not a valid reservation name", shortened(name)))
            .allowed(format!("1 to {MAX_NAME_BYTES} letters, digits and any of - _ . that start with a letter or digit")));
    }
    if let Some(reason) = request
        .reason
        .as_ref()
        .filter(|reason| reason.len() > MAX_REASON_BYTES)
    {
        return Err(
            Rejection::invalid(format!("the reason has {} bytes", reason.len()))
                .allowed(format!("up to {MAX_REASON_BYTES} bytes")),
        );
    }

    let problem = match &request.gpus {
        None if request.nodes.is_empty() => "a reservation needs nodes or a number of GPUs",
        Some(_) if !request.nodes.is_empty() => {
            "a reservation cannot have both nodes and a number of GPUs"
        }
        Some(_) if request.tenant.is_none() => "a reservation of a number of GPUs needs a tenant",
        Some(gpus) if gpus.count == 0 => "a reservation needs at least 1 GPU, not 0",
        _ => return Ok(()),
    };
    Err(Rejection::invalid(problem)
        .allowed("--nodes for maintenance, or --tenant with either --gpus or --nodes"))
}

fn provisioned_pool(pool: &PoolName) -> Rejection {
    Rejection::refused(format!("nothing can be reserved in pool {pool}, because a host cluster provisions its nodes"))
        .hint(format!("reserve them on the host cluster, and set a quota: platform quotas set TENANT --pool {pool} --gpus N"))
}

/// Builds the not-found error for a reservation.
pub fn unknown_reservation(name: &str) -> Rejection {
    Rejection::new(
        RejectionKind::NotFound,
        format!(
            "reservation {:?} does not exist or has ended",
            shortened(name)
        ),
    )
    .hint("see the reservations with: platform reservations list")
}

fn shortened(input: &str) -> String {
    input.chars().take(MAX_NAME_BYTES + 1).collect()
}

/// Joins the first few items, and counts the rest.
pub(super) fn listed(items: impl IntoIterator<Item = impl ToString>) -> String {
    let mut items = items.into_iter();
    let first: Vec<String> = items
        .by_ref()
        .take(MAX_LISTED)
        .map(|item| item.to_string())
        .collect();
    match items.count() {
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
    }
}
