//! Exports node metrics in the Prometheus text format (<https://prometheus.io/docs/instrumenting/exposition_formats/>).
//!
//! GPU metrics use the DCGM exporter's names and are labelled with their runs. A shared GPU has one series per run, as
//! DCGM has per pod, so apply `max by (UUID)` before summing.

use super::off_platform::OffPlatformUsage;
use super::{DeviceCondition, Quantity, Sample};
use agent_core::{Assignment, Device};
use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::{Arc, Mutex, PoisonError};

/// The Prometheus labels that identify a run to which a GPU is assigned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunLabels {
    run: String,
    tenant: String,
    user: String,
    tags: BTreeMap<String, String>,
}

impl RunLabels {
    pub fn of(assignment: &Assignment) -> Self {
        let workload = &assignment.workload;
        Self {
            run: workload.display_id.clone(),
            tenant: workload.tenant.clone(),
            user: workload.user.clone(),
            tags: workload.tags.clone(),
        }
    }
}

/// The node state that a scrape reports.
#[derive(Debug, Clone, Default)]
pub struct NodeSnapshot {
    pub node: String,
    pub devices: Vec<Device>,
    pub sample: Sample,
    /// Runs on each device, by device id.
    pub holders: BTreeMap<String, Vec<RunLabels>>,
    /// GPU time of processes that belong to no run.
    pub off_platform: OffPlatformUsage,
}

/// Holds the node's latest readings, which are served when Prometheus scrapes the agent.
#[derive(Debug, Clone, Default)]
pub struct MetricsExporter(Arc<Mutex<Option<Arc<NodeSnapshot>>>>);

impl MetricsExporter {
    /// Replaces what the next scrape returns.
    pub fn publish(&self, snapshot: NodeSnapshot) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(Arc::new(snapshot));
    }

    /// Renders the latest readings.
    pub fn text(&self) -> String {
        let snapshot = self
            .0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone();
        snapshot
            .map(|snapshot| render(&snapshot))
            .unwrap_or_default()
    }
}

type Labels = Vec<(String, String)>;

fn render(snapshot: &NodeSnapshot) -> String {
    let mut lines = ExpositionWriter::default();
    let labels = labels(snapshot);
    let per_device = |of: &dyn Fn(&super::DeviceSample) -> Option<f64>| -> Vec<(Labels, f64)> {
        let devices = snapshot.sample.devices.iter();
        devices
            .filter_map(|device| Some((labels.get(&device.device)?, of(device)?)))
            .flat_map(|(labels, value)| labels.iter().map(move |labels| (labels.clone(), value)))
            .collect()
    };
    for info in &Quantity::ALL {
        let kind = if info.is_counter { "counter" } else { "gauge" };
        let values = per_device(&|device| device.value(info.quantity));
        // Export both the old and the new DCGM name, because dashboards use either.
        if let Some((name, unit)) = info.quantity.renamed() {
            let help = info
                .help
                .rsplit_once(", ")
                .map_or(info.help, |(what, _)| what);
            let values = values
                .iter()
                .map(|(labels, value)| (labels.clone(), unit(*value)));
            lines.family(name, help, kind, values.collect());
        }
        lines.family(info.name, info.help, kind, values);
    }
    lines.family(
        "platform_device_up",
        "1 if the device responds, 0 if it is unresponsive or lost; absent while the driver hangs",
        "gauge",
        per_device(&|device| match device.condition {
            DeviceCondition::Responsive => Some(1.0),
            DeviceCondition::Lost | DeviceCondition::Unresponsive => Some(0.0),
            DeviceCondition::Unknown => None,
        }),
    );
    let node = node_labels(&snapshot.node);
    let seconds = snapshot.off_platform.total();
    lines.family(
        "platform_off_platform_gpu_seconds_total",
        "GPU time used by processes outside the platform, by user and command",
        "counter",
        seconds
            .map(|((user, command), seconds)| {
                let user_labels = [("user", user), ("command", command)];
                let user_labels = user_labels.map(|(name, value)| (name.to_owned(), value.clone()));
                (node.iter().cloned().chain(user_labels).collect(), seconds)
            })
            .collect(),
    );
    let host = &snapshot.sample.host;
    let mib = |mib: u64| Some((mib << 20) as f64);
    let host_metrics = [
        (
            "platform_node_cpu_percent",
            "CPU utilization over all cores",
            Some(host.cpu_percent),
        ),
        (
            "platform_node_memory_used_bytes",
            "Memory in use",
            mib(host.memory_used_mib),
        ),
        (
            "platform_node_disk_free_bytes",
            "Free space on the agent's data disk",
            host.disk_free_mib.and_then(mib),
        ),
    ];
    for (name, help, value) in host_metrics {
        let value = value.map(|value| (node.clone(), value));
        lines.family(name, help, "gauge", value.into_iter().collect());
    }
    let network = [
        ("received", host.network_received_bytes),
        ("sent", host.network_sent_bytes),
    ];
    for (direction, bytes) in network {
        let name = format!("platform_node_network_{direction}_bytes_total");
        let help = format!("Bytes {direction} by all interfaces but the loopback");
        lines.family(&name, &help, "counter", vec![(node.clone(), bytes as f64)]);
    }
    lines.0
}

/// Returns both spellings of DCGM's host label, which is lower case since exporter 4.8.3.
fn node_labels(node: &str) -> Labels {
    let names = ["Hostname", "hostname"];
    names.map(|name| (name.to_owned(), node.to_owned())).into()
}

/// Returns each device's label sets: a set for each run on the device, or a set without run labels if it is free.
fn labels(snapshot: &NodeSnapshot) -> BTreeMap<String, Vec<Labels>> {
    let own = |device: &Device| -> Labels {
        let mut samples = snapshot.sample.devices.iter();
        let sample = samples.find(|sample| sample.device == device.id);
        // MIG instances repeat their physical GPU's values. Label that GPU so that queries can drop the duplicates.
        let board = sample.and_then(|sample| sample.board.clone());
        let board = board.unwrap_or_else(|| device.id.clone());
        // Use the NVML index, as DCGM does. The platform's index also counts MIG instances and cached devices.
        let number = sample.and_then(|sample| sample.board_number);
        let own = [
            ("gpu", number.unwrap_or(device.index).to_string()),
            ("UUID", device.id.clone()),
            ("modelName", device.model.clone()),
            ("board", board),
        ];
        let own = own.map(|(name, value)| (name.to_owned(), value));
        own.into_iter().chain(node_labels(&snapshot.node)).collect()
    };
    let with = |device: &Device, holder: &RunLabels| {
        let mut labels = own(device);
        let run = [
            ("run", &holder.run),
            ("tenant", &holder.tenant),
            ("user", &holder.user),
        ];
        labels.extend(run.map(|(name, value)| (name.to_owned(), value.clone())));
        for (name, value) in &holder.tags {
            // Append `_` until the label is unique: tags that differ only in punctuation would fail the scrape.
            let mut label = tag_label(name);
            while labels.iter().any(|(known, _)| *known == label) {
                label.push('_');
            }
            labels.push((label, value.clone()));
        }
        labels
    };
    let devices = snapshot.devices.iter();
    devices
        .map(|device| {
            let holders = snapshot
                .holders
                .get(&device.id)
                .map_or(&[][..], Vec::as_slice);
            let mut labels: Vec<Labels> = holders.iter().map(|one| with(device, one)).collect();
            if labels.is_empty() {
                labels.push(own(device));
            }
            (device.id.clone(), labels)
        })
        .collect()
}

/// Converts a cost tag key to a label name, which may contain only letters, digits and underscores.
fn tag_label(name: &str) -> String {
    let sanitize = |letter: char| {
        if letter.is_ascii_alphanumeric() {
            letter
        } else {
            '_'
        }
    };
    format!("tag_{}", name.chars().map(sanitize).collect::<String>())
}

#[derive(Default)]
struct ExpositionWriter(String);

impl ExpositionWriter {
    /// Writes one metric family, or nothing if it has no values.
    fn family(&mut self, name: &str, help: &str, kind: &str, values: Vec<(Labels, f64)>) {
        if values.is_empty() {
            return;
        }
        let text = &mut self.0;
        // Writing to a `String` cannot fail.
        let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} {kind}");
        for (labels, value) in values {
            let labels: Vec<String> = labels
                .iter()
                .map(|(name, value)| format!("{name}=\"{}\"", escaped(value)))
                .collect();
            let _ = writeln!(text, "{name}{{{}}} {value}", labels.join(","));
        }
    }
}

fn escaped(value: &str) -> String {
    value
        .replace('\\', "\\\\")
        .replace('"', "\\\"")
        .replace('\n', "\\n")
}

#[cfg(test)]
mod tests {
    use super::super::DeviceSample;
    use super::*;
    use agent_core::DeviceTopology;

    fn snapshot(holders: &[&str]) -> NodeSnapshot {
        let holder = |run: &&str| RunLabels {
            run: (*run).to_owned(),
            tenant: "nlp".to_owned(),
            user: "ada".to_owned(),
            tags: BTreeMap::from([
                ("cost-centre".to_owned(), "a \"b\"\\\n".to_owned()),
                ("cost.centre".to_owned(), "c".to_owned()),
            ]),
        };
        NodeSnapshot {
            node: "rig".to_owned(),
            devices: vec![Device {
                id: "GPU-1".to_owned(),
                index: 0,
                model: "T4-16G".to_owned(),
                memory_mib: 15_360,
                simulated: false,
                wiring: DeviceTopology::default(),
            }],
            sample: Sample {
                devices: vec![DeviceSample {
                    device: "GPU-1".to_owned(),
                    board_number: Some(3),
                    values: BTreeMap::from([(Quantity::Utilization, 97.5)]),
                    ..DeviceSample::default()
                }],
                ..Sample::default()
            },
            holders: BTreeMap::from([("GPU-1".to_owned(), holders.iter().map(holder).collect())]),
            off_platform: OffPlatformUsage::default(),
        }
    }

    fn lines(snapshot: &NodeSnapshot, name: &str) -> Vec<String> {
        let text = render(snapshot);
        let lines = text.lines().filter(|line| line.starts_with(name));
        lines.map(str::to_owned).collect()
    }

    #[test]
    fn exports_one_series_per_run_or_free_device() {
        let own = r#"DCGM_FI_DEV_GPU_UTIL{gpu="3",UUID="GPU-1",modelName="T4-16G",board="GPU-1",Hostname="rig",hostname="rig""#;
        assert_eq!(
            lines(&snapshot(&[]), "DCGM_FI_DEV_GPU_UTIL{"),
            [format!("{own}}} 97.5")]
        );
        let shared = lines(&snapshot(&["run-1", "run-2"]), "DCGM_FI_DEV_GPU_UTIL{");
        let with = |run: &str| {
            format!(
                r#"{own},run="{run}",tenant="nlp",user="ada",tag_cost_centre="a \"b\"\\\n",tag_cost_centre_="c"}} 97.5"#
            )
        };
        assert_eq!(shared, [with("run-1"), with("run-2")]);
    }

    #[test]
    fn exports_old_and_new_dcgm_names_and_units() {
        let mut snapshot = snapshot(&[]);
        snapshot.sample.devices[0].values = [
            (Quantity::Utilization, 97.5),
            (Quantity::MemoryUsed, 2.0),
            (Quantity::Energy, 1_500.0),
            (Quantity::SmClock, 1_980.0),
            (Quantity::LastXid, 79.0),
            (Quantity::PcieSent, 4_000.0),
            (Quantity::UncorrectedErrors, 1.0),
        ]
        .into();
        let text = render(&snapshot);
        for (name, value) in [
            ("DCGM_FI_DEV_GPU_UTIL", "97.5"),
            ("DCGM_FI_DEV_GPU_UTIL_RATIO", "0.975"),
            ("DCGM_FI_DEV_FB_USED", "2"),
            ("DCGM_FI_DEV_FB_USED_BYTES", "2097152"),
            ("DCGM_FI_DEV_TOTAL_ENERGY_CONSUMPTION", "1500"),
            ("DCGM_FI_DEV_GPU_ENERGY_JOULES_TOTAL", "1.5"),
            ("DCGM_FI_DEV_SM_CLOCK_HERTZ", "1980000000"),
            ("DCGM_FI_DEV_XID_ERRORS", "79"),
            ("DCGM_FI_DEV_XID_ERROR", "79"),
            ("DCGM_FI_PROF_PCIE_TX_BYTES_PER_SECOND", "4000"),
            ("DCGM_FI_DEV_ECC_DBE_VOL_TOTAL", "1"),
        ] {
            let prefix = format!("{name}{{");
            let mut lines = text.lines().filter(|line| line.starts_with(&prefix));
            let line = lines.next().unwrap_or_else(|| panic!("no {name}"));
            assert!(line.ends_with(&format!("}} {value}")), "{line}");
            assert!(text.contains(&format!("# TYPE {name} ")), "{name}");
        }
        assert!(text.contains("# HELP DCGM_FI_DEV_GPU_UTIL_RATIO GPU utilization\n"));
    }

    #[test]
    fn omits_missing_readings_and_unknown_device_status() {
        let mut snapshot = snapshot(&[]);
        assert!(lines(&snapshot, "DCGM_FI_DEV_POWER_USAGE").is_empty());
        for (condition, up) in [
            (DeviceCondition::Responsive, &["1"][..]),
            (DeviceCondition::Lost, &["0"]),
            (DeviceCondition::Unknown, &[]),
        ] {
            snapshot.sample.devices[0].condition = condition;
            let lines = lines(&snapshot, "platform_device_up");
            let values: Vec<_> = lines
                .iter()
                .filter_map(|line| line.rsplit(' ').next())
                .collect();
            assert_eq!(values, up, "{condition:?}");
        }
    }
}
