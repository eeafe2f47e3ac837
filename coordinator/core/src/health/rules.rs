//! Applies the health policy to reported faults, and handles manual quarantine.

use super::types::{KnownFault, MAX_FAULTS, merge_faults};
use crate::nodes::NodeCondition;
use crate::runs::StopReason;
use crate::state::{ApplyResult, Event, State};
use coordinator_admission::{Rejection, RejectionKind};
use platform_spec::{DeviceId, Fault, FaultResponse, NodeName, RunId};
use std::collections::BTreeSet;

pub const OPERATOR_FAULT: &str = "operator";
/// Maximum combined length of a fault's name and message.
const MAX_FAULT_BYTES: usize = 1000;

impl State {
    /// Returns a node's faults after merging an agent's report, or `None` if nothing changes.
    pub fn updated_faults(&self, node: &NodeName, reported: &[Fault]) -> Option<Vec<KnownFault>> {
        let node = self.nodes.get(node)?;
        let boot_id = &node.description.boot_id;
        let after = merge_faults(&node.faults, reported, &self.policy.health, boot_id);
        (after != node.faults).then_some(after)
    }

    pub(super) fn record_faults(&mut self, name: &NodeName, reported: &[Fault]) -> ApplyResult {
        let longest = reported
            .iter()
            .map(|fault| fault.name.len() + fault.words.len())
            .max()
            .unwrap_or(0);
        if reported.len() > MAX_FAULTS || longest > MAX_FAULT_BYTES {
            return Err(Rejection::invalid(format!(
                "node {name} reported {} faults, the longest with {longest} bytes",
                reported.len()
            ))
            .allowed(format!(
                "up to {MAX_FAULTS} faults of {MAX_FAULT_BYTES} bytes each"
            )));
        }
        self.joined_node(name)?;
        Ok(match self.updated_faults(name, reported) {
            Some(after) => self.set_faults(name, after),
            None => Vec::new(),
        })
    }

    /// Quarantines a device on an operator's request, and requeues the runs that use it.
    pub(super) fn quarantine(
        &mut self,
        name: &NodeName,
        device: &DeviceId,
        reason: &str,
    ) -> ApplyResult {
        let mut faults = self.node_faults_for_device(name, device)?;
        faults.retain(|known| known.fault.name != OPERATOR_FAULT || !known.affects(device));
        faults.push(KnownFault {
            fault: Fault {
                device: Some(device.clone()),
                name: OPERATOR_FAULT.to_owned(),
                words: reason.to_owned(),
                since_us: self.time_us,
                needs_reset: false,
            },
            response: FaultResponse::Quarantine,
            boot_id: None,
            is_released: false,
        });
        Ok(self.set_faults(name, faults))
    }

    /// Returns a device to service, overriding all its current faults.
    pub(super) fn release_device(&mut self, name: &NodeName, device: &DeviceId) -> ApplyResult {
        let mut faults = self.node_faults_for_device(name, device)?;
        let is_blocking = |known: &KnownFault| known.affects(device) && known.blocks_placement();
        if !faults.iter().any(is_blocking) {
            return Err(Rejection::new(
                RejectionKind::Conflict,
                format!("device {device} of node {name} is already in service"),
            )
            .hint(format!("see its devices with: platform nodes show {name}")));
        }
        faults.retain(|known| !(known.affects(device) && known.fault.name == OPERATOR_FAULT));
        for known in faults.iter_mut().filter(|known| is_blocking(known)) {
            known.is_released = true;
        }
        Ok(self.set_faults(name, faults))
    }

    /// Returns all faults of a node, after checking that the node has or once had `device`.
    ///
    /// # Errors
    ///
    /// Fails if the node or device does not exist.
    pub fn node_faults_for_device(
        &self,
        name: &NodeName,
        device: &DeviceId,
    ) -> Result<Vec<KnownFault>, Rejection> {
        let node = self.joined_node(name)?;
        let devices = &node.description.devices;
        let is_known = devices.iter().any(|known| known.id == *device)
            || node.faults.iter().any(|known| known.affects(device));
        if !is_known {
            let known: Vec<&str> = devices.iter().map(|device| &*device.id.0).collect();
            return Err(Rejection::new(
                RejectionKind::NotFound,
                format!("node {name} has no device {device}"),
            )
            .allowed(if known.is_empty() {
                "none: the node has no devices".to_owned()
            } else {
                known.join(", ")
            }));
        }
        Ok(node.faults.clone())
    }

    /// Replaces a node's faults, and responds to each new fault by cordoning the node, notifying or stopping runs.
    fn set_faults(&mut self, name: &NodeName, faults: Vec<KnownFault>) -> Vec<Event> {
        let Some(node) = self.nodes.get_mut(name) else {
            return Vec::new();
        };
        let was_ready = node.is_ready();
        let before = std::mem::replace(&mut node.faults, faults);
        node.update_blocked_devices();
        let new_faults: Vec<&KnownFault> = node
            .faults
            .iter()
            .filter(|known| !known.is_released && !before.contains(known))
            .collect();
        let cordons = new_faults
            .iter()
            .find(|known| known.response == FaultResponse::Cordon);
        if let Some(known) = cordons
            && node.condition == NodeCondition::Ready
        {
            node.condition = NodeCondition::Cordoned {
                reason: known.fault.words.clone(),
            };
        }
        // Do not notify again if only a fault's time or response changed.
        let unreported: Vec<String> = new_faults
            .iter()
            .filter(|new| {
                !before
                    .iter()
                    .any(|old| !old.is_released && old.is_same_fault(&new.fault))
            })
            .map(|known| known.describe())
            .collect();
        let mut stopped: Vec<(RunId, String)> = Vec::new();
        for known in new_faults {
            if known.response != FaultResponse::Quarantine {
                continue;
            }
            let devices = node.description.devices.iter().zip(&node.devices);
            let holders: BTreeSet<RunId> = devices
                .filter(|(device, _)| known.affects(&device.id))
                .flat_map(|(_, grants)| grants.holders.keys().map(|key| key.run))
                .collect();
            stopped.extend(holders.into_iter().map(|run| (run, known.describe())));
        }
        let is_ready_again = node.is_ready() && !was_ready;
        self.reindex_node(name);
        if !unreported.is_empty() {
            self.notify_of_node(name, "has a fault", &unreported.join("\n"));
        }
        let mut events = vec![Event::NodeChanged { node: name.clone() }];
        for (run, why) in stopped {
            events.extend(self.stop_attempt(run, StopReason::Quarantined { why }));
        }
        if is_ready_again {
            events.extend(self.restart_runs_awaiting(name));
        }
        events
    }
}
