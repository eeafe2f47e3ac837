//! Renders nodes and their devices.

use super::faults;
use crate::runs::spec::simulated_label;
use cli_output::Paint;
use cli_output::amounts::{count, memory, milli};
use cli_output::tables::{indented, pairs, plain, ranked_table};
use platform_proto::http::*;
use platform_spec::duration_ms;
use std::collections::BTreeMap;

/// Renders `platform nodes list`.
pub fn nodes(list: &NodeList, paint: Paint) -> String {
    if list.nodes.is_empty() {
        return "no nodes; start one with `platform agent`\na pool on a host cluster has nodes only while it has runs\n".to_owned();
    }
    let rows = list
        .nodes
        .iter()
        .map(|node| {
            let mut models: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
            for device in &node.devices {
                let count = models.entry(&device.model).or_default();
                count.0 += 1;
                count.1 += u64::from(device.share_allocated_milli);
            }
            let devices: Vec<String> = models
                .iter()
                .map(|(model, (count, _))| format!("{count}x{}", plain(model)))
                .collect();
            let used: u64 = models.values().map(|(_, used)| used).sum();
            vec![
                plain(&node.name),
                plain(&node.pool),
                node.state.clone(),
                if devices.is_empty() {
                    "none".to_owned()
                } else {
                    devices.join(" ")
                },
                format!("{} of {}", milli(used), node.devices.len()),
                format!(
                    "{} of {}",
                    milli(node.cpu_reserved_milli),
                    milli(node.cpu_milli)
                ),
                format!(
                    "{} of {}",
                    memory(node.memory_reserved_mib),
                    memory(node.memory_mib)
                ),
                node.runs.len().to_string(),
                note(node),
            ]
        })
        .collect();
    ranked_table(
        &[
            ("node", 0),
            ("pool", 5),
            ("state", 1),
            ("devices", 3),
            ("GPUs used", 2),
            ("CPUs", 7),
            ("memory", 8),
            ("runs", 6),
            ("note", 4),
        ],
        rows,
        paint,
    )
}

fn note(node: &NodeView) -> String {
    let withheld = node.devices.iter().filter(|device| device.withheld).count();
    let withheld = (withheld > 0).then(|| format!("GPUs withheld: {withheld}"));
    let mark = Some(simulated_label(node.simulated).to_owned()).filter(|mark| !mark.is_empty());
    let reason = node.reason.as_deref().map(plain);
    let reserved = node.reservations.first().map(|next| {
        let state = if next.active {
            "reserved"
        } else {
            "reserved later"
        };
        format!("{state}: {}", plain(&next.name))
    });
    let parts = [mark, reserved, withheld, reason].into_iter().flatten();
    parts.collect::<Vec<_>>().join(", ")
}

fn reservation_lines(node: &NodeView) -> String {
    let lines = node.reservations.iter().map(|reservation| {
        let gpus = count(reservation.devices.len() as u64, "GPU", "GPUs");
        plain(&format!(
            "{}: {gpus} {}",
            reservation.name, reservation.description
        ))
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// Describes the network over which this node's containers communicate in a multi-node run (a gang).
fn gang_network(node: &NodeView) -> String {
    match &node.gang_address {
        Some(address) => {
            format!(
                "in containers, on a private network for each run, via {}",
                plain(address)
            )
        }
        None if node.runtimes.iter().any(|runtime| runtime == "docker") => {
            "in containers, on this node's network".to_owned()
        }
        None => String::new(),
    }
}

/// Renders a node's devices with their allocation and utilization.
fn devices(node: &NodeView, paint: Paint) -> String {
    if node.devices.is_empty() {
        return String::new();
    }
    let rows = node
        .devices
        .iter()
        .map(|device| {
            vec![
                device.index.to_string(),
                plain(&device.model) + if device.simulated { " (simulated)" } else { "" },
                format!(
                    "{} of {}",
                    memory(device.memory_allocated_mib),
                    memory(device.memory_mib)
                ),
                if device.withheld {
                    "withheld".to_owned()
                } else {
                    milli(u64::from(device.share_allocated_milli))
                },
                topology(device),
                match device.utilization_percent {
                    Some(percent) => format!("{percent:.0}%"),
                    None if device.unknown => "unknown".to_owned(),
                    None => String::new(),
                },
                device.memory_used_mib.map(memory).unwrap_or_default(),
                device.runs.join(" "),
            ]
        })
        .collect();
    format!(
        "\n{}",
        ranked_table(
            &[
                ("#", 0),
                ("device", 1),
                ("memory granted", 5),
                ("share", 2),
                ("topology", 7),
                ("busy", 4),
                ("memory used", 6),
                ("runs", 3)
            ],
            rows,
            paint
        )
    )
}

/// Renders `platform nodes show`.
pub fn node(node: &NodeView, paint: Paint) -> String {
    let mut text = pairs(&[
        ("node", plain(&node.name)),
        ("pool", plain(&node.pool)),
        ("rack", node.rack.as_deref().map(plain).unwrap_or_default()),
        ("state", paint.state(&node.state)),
        (
            "reason",
            node.reason.as_deref().map(plain).unwrap_or_default(),
        ),
        (
            "CPUs",
            format!(
                "{} of {} reserved",
                milli(node.cpu_reserved_milli),
                milli(node.cpu_milli)
            ),
        ),
        (
            "memory",
            format!(
                "{} of {} reserved",
                memory(node.memory_reserved_mib),
                memory(node.memory_mib)
            ),
        ),
        ("reserved", reservation_lines(node)),
        ("runtimes", node.runtimes.join(", ")),
        ("gangs", gang_network(node)),
        ("agent", format!("version {}", plain(&node.agent_version))),
        (
            "driver",
            node.driver_version
                .as_deref()
                .map(plain)
                .unwrap_or_default(),
        ),
        (
            "last seen",
            node.heard_ago_ms.map_or_else(
                || "not since the coordinator started".to_owned(),
                |ms| format!("{} ago", duration_ms(ms)),
            ),
        ),
        ("runs", node.runs.join(" ")),
        ("devices", simulated_label(node.simulated).to_owned()),
    ]);
    text.push_str(&devices(node, paint));
    text.push_str(&device_uuids(node));
    text.push_str(&faults::node_faults(node));
    if !node.off_platform.is_empty() {
        let lines: Vec<String> = node.off_platform.iter().map(|line| plain(line)).collect();
        text.push_str(&format!(
            "\noff-platform use\n{}",
            indented(&lines.join("\n"))
        ));
    }
    text
}

/// Lists the GPU UUIDs, which are too wide for the table. A UUID identifies a GPU even if its index differs elsewhere.
fn device_uuids(node: &NodeView) -> String {
    let real = node.devices.iter().filter(|device| !device.simulated);
    let lines: Vec<String> = real
        .map(|device| format!("{}  {}", device.index, plain(&device.id)))
        .collect();
    if lines.is_empty() {
        return String::new();
    }
    format!("\nUUIDs\n{}", indented(&lines.join("\n")))
}

/// Formats a device's NVLink island, PCIe switch and NUMA node.
fn topology(device: &DeviceView) -> String {
    [
        ("NVLink", device.nvlink_island),
        ("switch", device.pcie_switch),
        ("NUMA", device.numa_node),
    ]
    .into_iter()
    .filter_map(|(level, shared)| Some(format!("{level} {}", shared?)))
    .collect::<Vec<_>>()
    .join(", ")
}

/// Renders the result of a node state change, or of its dry run.
pub fn node_change(change: &NodeChange, paint: Paint) -> String {
    let mut text = format!(
        "{} is {}\n",
        plain(&change.node.name),
        paint.state(&change.node.state)
    );
    if !change.affected_runs.is_empty() {
        let verb = if change.dry_run {
            "would be stopped"
        } else {
            "are stopped"
        };
        let when = if change.node.state == "draining" {
            "at its deadline "
        } else {
            ""
        };
        text.push_str(&format!(
            "  {when}{verb}: {}\n",
            change.affected_runs.join(" ")
        ));
    } else if change.dry_run {
        text.push_str("  no run would be stopped\n");
    }
    text
}
