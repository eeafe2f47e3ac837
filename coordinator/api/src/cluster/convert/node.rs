//! Converts nodes to their HTTP views.

use super::health;
use coordinator_core::nodes::{Node, NodeCondition};
use coordinator_services::agents::sessions::NodeSeen;
use platform_proto::http::{DeviceView, NodeView};
use platform_spec::RunId;
use std::collections::BTreeSet;

/// What a lost node had to send, behind the reason for its state.
fn unsent(node: &Node) -> String {
    const MOST_NAMED: usize = 3;
    let runs: BTreeSet<RunId> = node.unsent.iter().map(|key| key.run).collect();
    let named = runs.iter().take(MOST_NAMED).map(RunId::to_string);
    let named = named.collect::<Vec<_>>().join(", ");
    match runs.len() {
        0 => String::new(),
        1..=MOST_NAMED => format!(", with files, metrics or logs of {named}"),
        all => format!(
            ", with files, metrics or logs of {named} and {} more",
            all - MOST_NAMED
        ),
    }
}

/// One node as clients read it, with what was last heard of it.
pub fn node_view(node: &Node, seen: Option<&NodeSeen>) -> NodeView {
    let description = &node.description;
    // An operator's word outlives the loss, and must not hide it.
    let silence = if node.is_lost() {
        Some(format!("not heard past its lease{}", unsent(node)))
    } else if node.is_unheard {
        Some("not heard since the cluster was restored".to_owned())
    } else {
        None
    };
    let and_silence = |reason: &str| match &silence {
        Some(silence) => format!("{reason}; {silence}"),
        None => reason.to_owned(),
    };
    let (state, reason) = match &node.condition {
        NodeCondition::Ready if node.is_unheard => ("lost", silence.clone()),
        NodeCondition::Ready => match node.unfit() {
            Some(known) => ("unfit", Some(known.fault.words.clone())),
            None => ("ready", None),
        },
        NodeCondition::Cordoned { reason } => ("cordoned", Some(and_silence(reason))),
        NodeCondition::Draining { reason, .. } => ("draining", Some(and_silence(reason))),
        NodeCondition::Lost => ("lost", silence.clone()),
    };
    let runs = |keys: &mut dyn Iterator<Item = &platform_spec::MemberKey>| -> Vec<String> {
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
        cpu_reserved_milli: node.cpu_reserved_milli,
        memory_mib: description.memory_mib,
        memory_reserved_mib: node.memory_reserved_mib,
        runs: runs(&mut node.members.iter()),
        agent_version: description.agent_version.clone(),
        driver_version: seen
            .map(|seen| seen.driver_version.clone())
            .filter(|version| !version.is_empty()),
        runtimes: description.runtimes.iter().cloned().collect(),
        heard_ago_ms: seen
            .map(|seen| u64::try_from(seen.heard.elapsed().as_millis()).unwrap_or(u64::MAX)),
        faults: node
            .faults
            .iter()
            .map(|known| health::fault_view(node, known))
            .collect(),
        off_platform: seen.map(|seen| seen.foreign.clone()).unwrap_or_default(),
        simulated: node.is_simulated(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use coordinator_admission::NodeDescription;
    use platform_spec::{NodeName, PoolName};

    #[test]
    fn a_node_that_takes_no_runs_and_is_dead_does_not_look_alive() {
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
            for (lost_us, told) in [
                (None, "new driver"),
                (Some(1), "new driver; not heard past its lease"),
            ] {
                node.lost_us = lost_us;
                assert_eq!(node_view(&node, None).reason.as_deref(), Some(told));
            }
        }
    }
}
