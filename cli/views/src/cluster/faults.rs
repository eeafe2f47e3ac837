//! Renders node and device faults, and the policy's responses to them.

use cli_output::amounts::utc;
use cli_output::tables::{indented, plain};
use platform_proto::http::{FaultView, NodeView, PolicyView};
use std::collections::BTreeMap;

/// Renders a node's faults and the action taken for each, such as quarantine. Empty if there are no faults.
pub fn node_faults(node: &NodeView) -> String {
    if node.faults.is_empty() {
        return String::new();
    }
    let lines: Vec<String> = node.faults.iter().map(fault_line).collect();
    let withheld = node.devices.iter().find(|device| device.withheld);
    let hint = withheld.map_or_else(String::new, |device| {
        format!(
            "return a GPU to service with: platform nodes release {} {}\n",
            plain(&node.name),
            device.index
        )
    });
    format!("\nfaults\n{}{hint}", indented(&lines.join("\n")))
}

fn fault_line(fault: &FaultView) -> String {
    let prefix = match (fault.device_index, &fault.device) {
        (Some(index), _) => format!("GPU {index}: "),
        (None, Some(device)) => format!("{} (missing): ", plain(device)),
        (None, None) => String::new(),
    };
    let action = match fault.response.as_str() {
        "notify" => "notification only",
        "avoid" => "no new runs until the fault clears",
        "quarantine" => "quarantined",
        "cordon" => "the node was cordoned",
        "released" => "released by an operator",
        other => other,
    };
    format!(
        "{prefix}{} ({}; {action}, since {})",
        plain(&fault.words),
        plain(&fault.name),
        utc(fault.since_us)
    )
}

/// Describes how node and GPU faults are handled when the policy has no rule for them.
const DEFAULT_RESPONSES: &str = "default     quarantine a GPU that needs a reset; avoid an unresponsive GPU and a node whose launches fail; notify of \
                            container-engine, driver-hangs, ecc, memory-hidden, missing-devices, reset-pending";

pub fn responses(policy: &PolicyView) -> String {
    let mut by_response: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (fault, response) in policy.fault_responses.iter().flatten() {
        by_response.entry(response).or_default().push(fault);
    }
    if by_response.is_empty() {
        return String::new();
    }
    let lines = by_response.into_iter().map(|(response, faults)| {
        format!("{:<10}  {}", plain(response), plain(&faults.join(", ")))
    });
    lines
        .chain([DEFAULT_RESPONSES.to_owned()])
        .collect::<Vec<_>>()
        .join("\n")
}
