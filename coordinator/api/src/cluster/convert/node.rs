//! Converts nodes to their HTTP views.

use super::health;
use coordinator_core::nodes::{Node, NodeCondition};
use coordinator_core::prefetch::is_runtime_variant;
use coordinator_services::agents::sessions::NodeTelemetry;
use platform_proto::http::{DeviceView, NodeReservationView, NodeView};
use platform_spec::RunId;
use std::collections::BTreeSet;

/// Lists the runs with data still on a lost node, as a suffix for the node's status reason.
fn unsent_data_suffix(node: &Node) -> String {
    const MAX_LISTED_RUNS: usize = 3;
    let runs: BTreeSet<RunId> = node.unsent.iter().map(|key| key.run).collect();
    let listed = runs.iter().take(MAX_LISTED_RUNS).map(RunId::to_string);
    let listed = listed.collect::<Vec<_>>().join(", ");
    match runs.len() {
        0 => String::new(),
        1..=MAX_LISTED_RUNS => format!(", with unsent files, metrics or logs of {listed}"),
        count => format!(
            ", with unsent files, metrics or logs of {listed} and {} more",
            count - MAX_LISTED_RUNS
        ),
    }
}

/// Builds a node's HTTP view, including its latest telemetry.
pub fn node_view(
    node: &Node,
    seen: Option<&NodeTelemetry>,
    reservations: Vec<NodeReservationView>,
) -> NodeView {
    let description = node.reported();
    // A node can be both lost and cordoned (or draining). In that case, show the reason for each state.
    let lost_reason = if node.is_lost() {
        Some(format!("heartbeat timed out{}", unsent_data_suffix(node)))
    } else if node.is_unheard {
        Some("no heartbeat since the cluster was restored".to_owned())
    } else {
        None
    };
    let with_lost_reason = |reason: &str| match &lost_reason {
        Some(lost_reason) => format!("{reason}; {lost_reason}"),
        None => reason.to_owned(),
    };
    let (state, reason) = match &node.condition {
        NodeCondition::Ready if node.is_unheard => ("lost", lost_reason.clone()),
        NodeCondition::Ready => match node.blocking_fault() {
            Some(known) => ("unfit", Some(known.fault.words.clone())),
            None => ("ready", None),
        },
        NodeCondition::Cordoned { reason } => ("cordoned", Some(with_lost_reason(reason))),
        NodeCondition::Draining { reason, .. } => ("draining", Some(with_lost_reason(reason))),
        NodeCondition::Lost => ("lost", lost_reason.clone()),
    };
    let runs = |keys: &mut dyn Iterator<Item = &platform_spec::RankKey>| -> Vec<String> {
        keys.map(|key| key.run)
            .collect::<BTreeSet<_>>()
            .iter()
            .map(ToString::to_string)
            .collect()
    };
    NodeView {
        name: description.name.to_string(),
        pool: description.pool.to_string(),
        rack: description.rack.clone(),
        gang_address: description.gang_address.map(|address| address.to_string()),
        state: state.to_owned(),
        reason,
        reservations,
        drain_deadline_us: match node.condition {
            NodeCondition::Draining { deadline_us, .. } => Some(deadline_us),
            _ => None,
        },
        devices: description
            .devices
            .iter()
            .zip(&node.devices)
            .map(|(device, grants)| {
                let sample = seen.and_then(|seen| seen.samples.get(&*device.id.0));
                DeviceView {
                    id: device.id.to_string(),
                    index: device.index,
                    model: device.model.clone(),
                    memory_mib: device.memory_mib,
                    memory_allocated_mib: grants.memory_mib,
                    share_allocated_milli: grants.share_milli,
                    withheld: grants.is_withheld,
                    unknown: sample.is_some_and(|sample| sample.is_unknown),
                    simulated: device.simulated,
                    nvlink_island: device.wiring.nvlink_island,
                    pcie_switch: device.wiring.pcie_switch,
                    numa_node: device.wiring.numa_node,
                    runs: runs(&mut grants.holders.keys()),
                    utilization_percent: sample.and_then(|sample| sample.utilization_percent),
                    memory_used_mib: sample.and_then(|sample| sample.memory_used_mib),
                }
            })
            .collect(),
        cpu_milli: description.cpu_milli,
        cpu_reserved_milli: match node.provisioned {
            // A run reserves the pool's whole shape, which can be larger than its job.
            Some(_) => node.cpu_reserved_milli.min(description.cpu_milli),
            None => node.cpu_reserved_milli,
        },
        memory_mib: description.memory_mib,
        memory_reserved_mib: node.memory_reserved_mib,
        runs: runs(&mut node.members.iter()),
        agent_version: description.agent_version.clone(),
        driver_version: seen
            .map(|seen| seen.driver_version.clone())
            .filter(|version| !version.is_empty()),
        runtimes: description
            .runtimes
            .iter()
            .filter(|runtime| !is_runtime_variant(runtime))
            .cloned()
            .collect(),
        heard_ago_ms: seen
            .map(|seen| u64::try_from(seen.last_seen.elapsed().as_millis()).unwrap_or(u64::MAX)),
        faults: node
            .faults
            .iter()
            .map(|known| health::fault_view(node, known))
            .collect(),
        off_platform: seen
            .map(|seen| seen.foreign_processes.clone())
            .unwrap_or_default(),
        simulated: node.is_simulated(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use coordinator_admission::NodeDescription;
    use platform_spec::{NodeName, PoolName};

    #[test]
    fn cordoned_or_draining_node_reports_lost_heartbeat() {
        let mut node = Node::new(NodeDescription {
            name: NodeName::new("rig").unwrap(),
            pool: PoolName::new("default").unwrap(),
            boot_id: String::new(),
            devices: Vec::new(),
            cpu_milli: 0,
            memory_mib: 0,
            runtimes: BTreeSet::new(),
            agent_version: String::new(),
            rack: None,
            gang_address: None,
            address: None,
        });
        let reason = "new driver".to_owned();
        for condition in [
            NodeCondition::Cordoned {
                reason: reason.clone(),
            },
            NodeCondition::Draining {
                reason,
                deadline_us: 1,
            },
        ] {
            node.condition = condition;
            for (lost_us, expected) in [
                (None, "new driver"),
                (Some(1), "new driver; heartbeat timed out"),
            ] {
                node.lost_us = lost_us;
                assert_eq!(
                    node_view(&node, None, Vec::new()).reason.as_deref(),
                    Some(expected)
                );
            }
        }
    }
}
