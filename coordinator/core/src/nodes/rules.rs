//! Registers, cordons and drains nodes, and handles their loss.

use super::types::{DeviceGrants, Node, NodeCondition};
use crate::runs::{EndKind, RankEnd, StopReason};
use crate::state::{ApplyResult, Event, State};
use coordinator_admission::{NodeDescription, Rejection, RejectionKind};
use platform_spec::{DeviceId, NodeName, Pool, RankKey};

/// Maximum milli-CPUs or MiB that a node may report. Low enough that cluster-wide sums cannot overflow.
pub(crate) const MAX_CAPACITY: u64 = 1 << 40;
/// Maximum devices per node, well above eight GPUs with seven MIG slices each.
const MAX_DEVICES: usize = 1024;

impl State {
    pub(super) fn register_node(&mut self, description: &NodeDescription) -> ApplyResult {
        let name = description.name.clone();
        let mut ids: Vec<_> = description
            .devices
            .iter()
            .map(|device| &device.id)
            .collect();
        ids.sort_unstable();
        if let Some(pair) = ids.windows(2).find(|pair| pair[0] == pair[1]) {
            return Err(Rejection::invalid(format!(
                "node {name} reported device {} twice",
                pair[0]
            )));
        }
        let largest = description
            .devices
            .iter()
            .map(|device| device.memory_mib)
            .chain([description.cpu_milli, description.memory_mib])
            .max()
            .unwrap_or(0);
        if largest > MAX_CAPACITY || description.devices.len() > MAX_DEVICES {
            return Err(Rejection::invalid(format!(
                "node {name} reported implausible capacity: {} devices, largest resource {largest}",
                description.devices.len()
            ))
            .allowed(format!(
                "up to {MAX_DEVICES} devices, and {MAX_CAPACITY} MiB or milli-CPUs"
            )));
        }
        if self.provisioned_pool_of(&name).is_some() {
            return self.register_job_agent(description);
        }
        self.check_job_agent(description)?;
        self.update_node(description)
    }

    /// Adds a node or replaces its description. Ends the ranks that a reboot or a missing device has cost.
    pub(crate) fn update_node(&mut self, description: &NodeDescription) -> ApplyResult {
        let name = description.name.clone();
        self.pools
            .entry(description.pool.clone())
            .or_insert_with(|| Pool {
                description: format!("created when node {name} joined"),
                ..Pool::new(description.pool.clone())
            });
        let Some(node) = self.nodes.get(&name) else {
            self.nodes
                .insert(name.clone(), Node::new(description.clone()));
            self.reindex_node(&name);
            self.resolve_default_gpus(description);
            self.update_share_ranges_for(description);
            return Ok(vec![Event::NodeChanged { node: name }]);
        };
        if *node.description == *description && !node.is_lost() && !node.is_unheard {
            return Ok(Vec::new());
        }
        let rebooted = node.description.boot_id != description.boot_id;
        let lost_ranks: Vec<RankKey> = node
            .members
            .iter()
            .filter(|key| rebooted || self.holds_device_not_in(**key, node, description))
            .copied()
            .collect();
        let message = if rebooted {
            "the node rebooted"
        } else {
            "a device it held has vanished"
        };
        let mut events = Vec::new();
        for key in lost_ranks {
            events.extend(self.release(
                key,
                RankEnd {
                    kind: EndKind::Lost,
                    message: message.to_owned(),
                },
                self.time_us,
            ));
        }
        if let Some(node) = self.nodes.get_mut(&name) {
            let before = std::mem::take(&mut node.devices);
            let known = std::mem::replace(&mut node.description, description.clone().into());
            node.devices = description
                .devices
                .iter()
                .map(|device| {
                    known
                        .devices
                        .iter()
                        .position(|other| other.id == device.id)
                        .map_or_else(DeviceGrants::default, |position| before[position].clone())
                })
                .collect();
            node.update_blocked_devices();
            if node.condition == NodeCondition::Lost {
                node.condition = NodeCondition::Ready;
            }
            node.lost_us = None;
            node.is_given_up = false;
            node.is_unheard = false;
            node.unsent.clear();
        }
        self.reindex_node(&name);
        self.resolve_default_gpus(description);
        self.update_share_ranges_for(description);
        events.push(Event::NodeChanged { node: name.clone() });
        events.extend(self.restart_runs_awaiting(&name));
        Ok(events)
    }

    /// Whether a rank uses a device that has disappeared, or that is now too small for what is allocated on it.
    fn holds_device_not_in(
        &self,
        key: RankKey,
        node: &Node,
        description: &NodeDescription,
    ) -> bool {
        let granted_mib = |id: &DeviceId| {
            node.description
                .devices
                .iter()
                .zip(&node.devices)
                .find(|(device, _)| device.id == *id)
                .map_or(0, |(_, grants)| grants.memory_mib)
        };
        self.runs
            .get(&key.run)
            .and_then(|run| run.attempt(key.attempt)?.members.get(key.member as usize))
            .filter(|member| member.node == node.description.name)
            .is_some_and(|member| {
                member.devices.iter().any(|grant| {
                    !description.devices.iter().any(|device| {
                        device.id == grant.device && granted_mib(&device.id) <= device.memory_mib
                    })
                })
            })
    }

    pub(super) fn mark_node_lost(
        &mut self,
        name: &NodeName,
        silent_since_us: Option<u64>,
    ) -> ApplyResult {
        let time_us = self.time_us;
        let node = self.node_mut(name)?;
        if node.is_lost() {
            return Ok(Vec::new());
        }
        node.lost_us = Some(time_us);
        node.is_unheard = false;
        let is_cordoned = matches!(
            node.condition,
            NodeCondition::Cordoned { .. } | NodeCondition::Draining { .. }
        );
        // A cordoned node stays cordoned when it is lost. Only an operator removes a cordon.
        if !is_cordoned {
            node.condition = NodeCondition::Lost;
        }
        let members = node.members.clone();
        self.reindex_node(name);
        let job_end = self.job_of(name).and_then(|job| job.end_message());
        if job_end.is_none() {
            self.notify_of_node(name, "is lost", "its agent did not renew its lease");
        }
        let message =
            job_end.unwrap_or_else(|| format!("node {name} was not heard past its lease"));
        let mut events = vec![Event::NodeChanged { node: name.clone() }];
        for key in members {
            if self.survives_node_loss(key) {
                continue;
            }
            let end = RankEnd {
                kind: EndKind::Lost,
                message: message.clone(),
            };
            events.extend(self.release(key, end, silent_since_us.unwrap_or(time_us)));
        }
        Ok(events)
    }

    pub(super) fn cordon(&mut self, name: &NodeName, reason: &str) -> ApplyResult {
        self.node_mut(name)?.condition = NodeCondition::Cordoned {
            reason: reason.to_owned(),
        };
        self.reindex_node(name);
        Ok(vec![Event::NodeChanged { node: name.clone() }])
    }

    pub(super) fn uncordon(&mut self, name: &NodeName) -> ApplyResult {
        let node = self.node_mut(name)?;
        if node.is_leaving() {
            let message = format!("node {name} is leaving, and a new job will replace it");
            return Err(Rejection::new(RejectionKind::Conflict, message));
        }
        if node.condition == NodeCondition::Lost {
            return Err(
                Rejection::new(RejectionKind::Conflict, format!("node {name} is lost")).hint(
                    "the node accepts runs again when its agent reconnects: start platform agent there",
                ),
            );
        }
        node.condition = if node.is_lost() {
            NodeCondition::Lost
        } else {
            NodeCondition::Ready
        };
        node.launch_failures = 0;
        self.reindex_node(name);
        let mut events = vec![Event::NodeChanged { node: name.clone() }];
        events.extend(self.restart_runs_awaiting(name));
        Ok(events)
    }

    pub(crate) fn drain(&mut self, name: &NodeName, reason: &str, grace_ms: u64) -> ApplyResult {
        let deadline_us = self.time_us.saturating_add(grace_ms.saturating_mul(1000));
        self.node_mut(name)?.condition = NodeCondition::Draining {
            reason: reason.to_owned(),
            deadline_us,
        };
        self.reindex_node(name);
        let mut events = vec![Event::NodeChanged { node: name.clone() }];
        if grace_ms == 0 {
            events.extend(self.evict(name)?);
        }
        Ok(events)
    }

    pub(super) fn evict(&mut self, name: &NodeName) -> ApplyResult {
        let time_us = self.time_us;
        let node = self.node_mut(name)?;
        match node.condition {
            NodeCondition::Draining { deadline_us, .. } if deadline_us <= time_us => {}
            _ => return Ok(Vec::new()),
        }
        let runs: std::collections::BTreeSet<_> = node.members.iter().map(|key| key.run).collect();
        Ok(runs
            .into_iter()
            .flat_map(|run| self.stop_attempt(run, StopReason::Evicted))
            .collect())
    }

    /// Returns a node whose agent has joined. To users, no other node exists.
    pub(crate) fn joined_node(&self, name: &NodeName) -> Result<&Node, Rejection> {
        self.nodes
            .get(name)
            .filter(|node| node.has_agent())
            .ok_or_else(|| {
                let known = self.nodes.iter().filter(|(_, node)| node.has_agent());
                unknown_node(name.as_str(), known.map(|(name, _)| name))
            })
    }

    pub(crate) fn node_mut(&mut self, name: &NodeName) -> Result<&mut Node, Rejection> {
        self.joined_node(name)?;
        self.nodes
            .get_mut(name)
            .ok_or_else(|| unknown_node(name.as_str(), [].iter()))
    }
}

/// Builds the not-found error for a node.
pub fn unknown_node<'a>(given: &str, known: impl Iterator<Item = &'a NodeName>) -> Rejection {
    let known: Vec<&str> = known.map(NodeName::as_str).collect();
    Rejection::new(
        RejectionKind::NotFound,
        format!("node {given:?} does not exist"),
    )
    .allowed(if known.is_empty() {
        "no node has joined yet".to_owned()
    } else {
        known.join(", ")
    })
    .hint("see the nodes with: platform nodes list")
}
