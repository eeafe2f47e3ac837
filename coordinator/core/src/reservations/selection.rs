//! Chooses the GPUs of a reservation that states only their number, and replaces those that become unavailable.

use super::timers::ACTOR;
use super::types::{AdvanceReservation, DevicesByNode, Displacement};
use crate::audit::Record;
use crate::nodes::{DeviceGrants, Node};
use crate::runs::Run;
use crate::state::{Event, State};
use platform_spec::{DeviceId, NodeName, matches_gpu_model};
use std::cmp::Reverse;

/// A GPU that could be reserved, with the worst that would happen to a run on it.
type Candidate<'a> = (Option<Displacement>, &'a DeviceId);

impl State {
    /// Chooses up to `count` more GPUs for the reservation, on as few nodes as possible so that large runs fit.
    /// No run on them is disrupted more than by `worst`.
    pub(super) fn choose_gpus(
        &self,
        reservation: &AdvanceReservation,
        count: usize,
        worst: Displacement,
        now_us: u64,
    ) -> Vec<(NodeName, DeviceId)> {
        let mut nodes: Vec<(&NodeName, Vec<Candidate<'_>>)> = Vec::new();
        for (name, node) in &self.nodes {
            let mut candidates = self.reservable_gpus(reservation, node, now_us);
            candidates.retain(|(displacement, _)| *displacement <= Some(worst));
            candidates.sort_by_key(|(displacement, _)| *displacement);
            if !candidates.is_empty() {
                nodes.push((name, candidates));
            }
        }

        let mut chosen = Vec::new();
        while chosen.len() < count {
            let missing = count - chosen.len();
            let best = (0..nodes.len()).min_by_key(|position| {
                let (name, candidates) = &nodes[*position];
                let taken = candidates.len().min(missing);
                (
                    Reverse(taken),
                    candidates[taken - 1].0,
                    candidates.len(),
                    *name,
                )
            });
            let Some(best) = best else {
                break;
            };

            let (name, candidates) = nodes.swap_remove(best);
            chosen.extend(
                candidates
                    .into_iter()
                    .take(missing)
                    .map(|(_, device)| (name.clone(), device.clone())),
            );
        }
        chosen
    }

    /// Returns the node's healthy GPUs that match the request and that no reservation has during the period.
    fn reservable_gpus<'a>(
        &self,
        reservation: &AdvanceReservation,
        node: &'a Node,
        now_us: u64,
    ) -> Vec<Candidate<'a>> {
        let Some(gpus) = &reservation.gpus else {
            return Vec::new();
        };
        if !node.is_ready() || node.provisioned.is_some() || node.description.pool != gpus.pool {
            return Vec::new();
        }

        let is_reserved = |device: &DeviceId| {
            let mut others = self.reservations.values();
            others.any(|other| {
                other.overlaps_in_time(reservation)
                    && other.has_device(&node.description.name, device)
            })
        };
        let devices = node.description.devices.iter().zip(&node.devices);
        devices
            .filter(|(device, grants)| !grants.is_withheld && !is_reserved(&device.id))
            .filter(|(device, _)| {
                gpus.model
                    .as_ref()
                    .is_none_or(|model| matches_gpu_model(&device.model, model))
            })
            .map(|(device, grants)| {
                let runs = self.runs_on_device(grants);
                (
                    runs.filter_map(|run| self.displacement(reservation, run, now_us))
                        .max(),
                    &device.id,
                )
            })
            .collect()
    }

    fn runs_on_device<'a>(&'a self, grants: &'a DeviceGrants) -> impl Iterator<Item = &'a Run> {
        grants
            .holders
            .keys()
            .filter_map(|key| self.runs.get(&key.run))
    }

    /// Returns the chosen GPUs that the tenant neither uses nor could start a run on.
    pub(super) fn unavailable_gpus(
        &self,
        reservation: &AdvanceReservation,
    ) -> Vec<(NodeName, DeviceId)> {
        let is_available = |name: &NodeName, id: &DeviceId| {
            let node = self.nodes.get(name)?;
            let position = node
                .description
                .devices
                .iter()
                .position(|device| device.id == *id)?;
            let grants = &node.devices[position];
            let is_in_pool = node.description.pool == reservation.gpus.as_ref()?.pool;
            // After a restore the nodes reconnect one by one, which is no reason to move to the first of them.
            let is_usable =
                is_in_pool && (node.is_ready() || node.is_unheard) && !grants.is_withheld;
            let mut staying = self
                .runs_on_device(grants)
                .filter(|run| run.stop_reason().is_none());
            Some(is_usable || staying.any(|run| self.is_reserved_for(reservation, &run.tenant)))
        };

        let mut unavailable = Vec::new();
        for (name, devices) in &reservation.nodes {
            let devices = devices
                .iter()
                .filter(|id| is_available(name, id) != Some(true));
            unavailable.extend(devices.map(|id| (name.clone(), id.clone())));
        }
        unavailable
    }

    /// Replaces unavailable GPUs after the events that can make that necessary or possible.
    pub(crate) fn reconcile_reservations(&mut self, events: &[Event]) {
        let is_relevant = |event: &Event| {
            matches!(
                event,
                Event::NodeChanged { .. }
                    | Event::RunStopping { .. }
                    | Event::RunEnded { .. }
                    | Event::SettingsChanged
            )
        };
        if !self.reservations.is_empty() && events.iter().any(is_relevant) {
            self.replace_unavailable_gpus();
        }
    }

    /// Only preemptible runs are displaced for a replacement, because no administrator has agreed to more.
    pub(super) fn replace_unavailable_gpus(&mut self) {
        let names: Vec<String> = self.reservations.keys().cloned().collect();
        for name in names {
            let reservation = &self.reservations[&name];
            let mut old = self.unavailable_gpus(reservation);
            if old.is_empty() {
                continue;
            }
            let new = self.choose_gpus(reservation, old.len(), Displacement::Preempt, self.time_us);
            if new.is_empty() {
                continue;
            }
            old.truncate(new.len());

            let record = Record::default()
                .with_list("old", &old)
                .with_list("new", &new);
            if let Some(reservation) = self.reservations.get_mut(&name) {
                remove_devices(&mut reservation.nodes, old);
                add_devices(&mut reservation.nodes, new);
            }
            self.push_audit(ACTOR, "reservation.replace-gpus", name, record.into_text());
        }
    }
}

pub(super) fn add_devices(nodes: &mut DevicesByNode, devices: Vec<(NodeName, DeviceId)>) {
    for (node, device) in devices {
        nodes.entry(node).or_default().insert(device);
    }
}

fn remove_devices(nodes: &mut DevicesByNode, devices: Vec<(NodeName, DeviceId)>) {
    for (node, device) in devices {
        nodes.entry(node).or_default().remove(&device);
    }
    nodes.retain(|_, devices| !devices.is_empty());
}
