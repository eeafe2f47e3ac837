//! Samples `system/cpu_percent` and `system/memory_mib` of each run, under the names that the SDK uses on a laptop.

pub(crate) mod points;

use agent_core::Key;
use agent_host::{beneath, clock};
use agent_runtime::attempt::Attempt;
use agent_runtime::context::SYSTEM_METRICS;
use agent_telemetry::process_tree::ProcessTree;
use agent_telemetry::{DeviceSample, Quantity};
use std::collections::BTreeMap;
use std::io::{self, Read as _};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};

/// Spool file with the sampling interval that the script passed to the SDK, in the format of [`SYSTEM_METRICS`].
const SDK_SETTING: &str = "system-metrics";
const DEFAULT_INTERVAL_US: u64 = 10_000_000;
/// Delay before a run's first sample. It is short so that even a brief run gets a sample.
const FIRST_SAMPLE_US: u64 = 1_000_000;
/// How early a sample may be taken. Otherwise a slightly early timer tick would delay it by a whole tick.
const JITTER_US: u64 = 100_000;
/// Extra GPU metrics, beyond those in [`points`], that are recorded for runs that use the SDK.
const SDK_GPU_METRICS: [(Quantity, &str); 2] = [
    (Quantity::Utilization, "utilization_percent"),
    (Quantity::MemoryUsed, "memory_mib"),
];

#[derive(Debug, Default)]
pub(crate) struct SystemMetrics(Arc<Mutex<BTreeMap<Key, PreviousSample>>>);

#[derive(Debug)]
struct PreviousSample {
    boottime_us: u64,
    tree: Arc<ProcessTree>,
    /// Samples this run on its own thread: reading the memory of a process stuck in a driver can block for ever.
    writer: JoinHandle<()>,
}

impl SystemMetrics {
    /// Samples the runs that are due, in the background. `roots` are their root processes.
    pub(crate) fn tick(
        &self,
        attempts: Vec<Arc<Attempt>>,
        roots: Vec<(Key, u32)>,
        devices: &[DeviceSample],
    ) {
        let (previous, devices) = (Arc::clone(&self.0), devices.to_vec());
        tokio::task::spawn_blocking(move || {
            if let Ok(mut previous) = previous.try_lock() {
                let attempts = attempts.into_iter().map(|attempt| (attempt.key(), attempt));
                sample(&mut previous, attempts.collect(), &roots, &devices);
            }
        });
    }
}

fn sample(
    previous: &mut BTreeMap<Key, PreviousSample>,
    mut attempts: BTreeMap<Key, Arc<Attempt>>,
    roots: &[(Key, u32)],
    devices: &[DeviceSample],
) {
    let now = clock::now();
    previous.retain(|key, _| attempts.contains_key(key));
    attempts.retain(|key, attempt| is_due(attempt, previous.get(key), now.boottime_us));
    let roots = roots.iter().filter(|(key, _)| attempts.contains_key(key));
    let roots: BTreeMap<u32, Key> = roots.map(|(key, root)| (*root, *key)).collect();
    if roots.is_empty() {
        return;
    }
    for (key, tree) in ProcessTree::scan(&roots) {
        let (Some(attempt), Some(started_us)) = (attempts.remove(&key), tree.started_us()) else {
            continue;
        };
        let (since_us, cpu_us) = match previous.get(&key) {
            Some(previous) => (previous.boottime_us, tree.cpu_us_since(&previous.tree)),
            None if now.boottime_us < started_us + FIRST_SAMPLE_US => continue,
            None => (started_us, tree.cpu_us_since(&ProcessTree::default())),
        };
        let elapsed_us = now.boottime_us.saturating_sub(since_us).max(1);
        let mut values = sdk_gpu_metrics(&attempt, devices);
        values.push((
            "cpu_percent".to_owned(),
            100.0 * cpu_us as f64 / elapsed_us as f64,
        ));
        let tree = Arc::new(tree);
        let processes = Arc::clone(&tree);
        let writer = thread::Builder::new().spawn(move || {
            // Skip the sample if memory use is zero, which means that the run has exited since the process scan.
            if let memory_kib @ 1.. = processes.memory_kib() {
                values.push(("memory_mib".to_owned(), memory_kib as f64 / 1024.0));
                write(&attempt, values, now.wall_us);
            }
        });
        if let Ok(writer) = writer {
            previous.insert(
                key,
                PreviousSample {
                    boottime_us: now.boottime_us,
                    tree,
                    writer,
                },
            );
        }
    }
}

fn is_due(attempt: &Attempt, previous: Option<&PreviousSample>, now_us: u64) -> bool {
    let interval_us = match sdk_setting(attempt) {
        Some(setting) => interval_us(&setting),
        // Replicas are not sampled by default: they live for months and would fill the tracking database.
        None if attempt.assignment.workload.serves => None,
        None => interval_us(&std::env::var(SYSTEM_METRICS).unwrap_or_default()),
    };
    interval_us.is_some_and(|interval_us| {
        previous.is_none_or(|previous| {
            previous.writer.is_finished()
                && now_us.saturating_sub(previous.boottime_us) + JITTER_US >= interval_us
        })
    })
}

/// Parses a sampling interval in seconds, as the SDK does, into microseconds. Returns `None` for `off`.
fn interval_us(setting: &str) -> Option<u64> {
    match setting.trim().to_lowercase().as_str() {
        "off" | "false" | "no" | "0" => None,
        text => Some(text.parse().map_or(DEFAULT_INTERVAL_US, |seconds: f64| {
            (seconds.max(0.5) * 1e6) as u64
        })),
    }
}

fn sdk_setting(attempt: &Attempt) -> Option<String> {
    let spool = beneath::root(&attempt.spool()).ok()??;
    io::read_to_string(beneath::open(&spool, SDK_SETTING).ok()?.take(64)).ok()
}

fn sdk_gpu_metrics(attempt: &Attempt, devices: &[DeviceSample]) -> Vec<(String, f64)> {
    let mut values = Vec::new();
    if sdk_setting(attempt).is_none() {
        return values;
    }
    let granted = attempt.assignment.devices.iter();
    for (position, device) in granted.filter(|device| !device.simulated).enumerate() {
        let sample = devices.iter().find(|sample| sample.device == device.id);
        for (quantity, name) in SDK_GPU_METRICS {
            let value = sample.and_then(|sample| sample.value(quantity));
            values.extend(value.map(|value| (format!("gpu{position}_{name}"), value)));
        }
    }
    values
}

fn write(attempt: &Attempt, values: Vec<(String, f64)>, at_us: u64) {
    let prefix = match attempt.key().member {
        0 => "system".to_owned(),
        member => format!("system/member{member}"),
    };
    let point = |(name, value): (String, f64)| {
        (format!("{prefix}/{name}"), (value * 100.0).round() / 100.0)
    };
    if let Err(error) = points::write(attempt, &values.into_iter().map(point).collect(), at_us) {
        tracing::warn!(run = %attempt.key(), %error, "failed to record system metrics");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_interval_as_seconds_or_off() {
        assert_eq!([" Off\n", "0", "no"].map(interval_us), [None; 3]);
        assert_eq!(interval_us("2.5"), Some(2_500_000));
        assert_eq!(
            ["", "often"].map(interval_us),
            [Some(DEFAULT_INTERVAL_US); 2]
        );
        assert_eq!(["-1", "nan"].map(interval_us), [Some(500_000); 2]);
    }
}
