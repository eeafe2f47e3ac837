//! Records GPU metrics as part of a run, so that they can be charted with the run's own metrics.
//!
//! They go to a separate journal in the run's spool (docs/reference/journal.md), which the relay uploads. The names
//! follow MLflow's system metrics (<https://mlflow.org/docs/latest/system-metrics/>).

use agent_host::beneath;
use agent_runtime::attempt::Attempt;
use agent_telemetry::{DeviceSample, Quantity};
use cap_std::fs::Dir;
use std::collections::BTreeMap;
use std::io::{self, Read as _};
use std::sync::{Mutex, PoisonError};

/// Journal segments are kept small: the relay deletes only full segments, and each append rereads the newest.
const RECORDS_PER_SEGMENT: u64 = 512;
/// Read limit, far above the size of any segment that the agent writes.
const MAX_SEGMENT_BYTES: u64 = 16 << 20;

const GPU_METRICS: [(Quantity, &str); 3] = [
    (Quantity::Utilization, "utilization_percentage"),
    (Quantity::MemoryUsed, "memory_usage_megabytes"),
    (Quantity::Power, "power_usage_watts"),
];

/// Appends one metric point per reading of the attempt's GPUs. Its step is the number of records written so far.
pub(crate) fn append(attempt: &Attempt, devices: &[DeviceSample], at_us: u64) -> io::Result<()> {
    write(attempt, &points(attempt, devices), at_us)
}

/// Appends one record to the attempt's system metrics journal. `points` maps metric names to values.
pub(crate) fn write(
    attempt: &Attempt,
    points: &BTreeMap<String, f64>,
    at_us: u64,
) -> io::Result<()> {
    // Sequence numbers are derived from the existing records, so concurrent writers must be serialised.
    static WRITING: Mutex<()> = Mutex::new(());
    let _guard = WRITING.lock().unwrap_or_else(PoisonError::into_inner);
    if points.is_empty() {
        return Ok(());
    }
    let Some(spool) = beneath::root(&attempt.spool())? else {
        return Ok(());
    };
    let folder = attempt.device_journal();
    spool.create_dir_all(&folder)?;
    let folder = spool.open_dir(&folder)?;
    let (segment, record_count) = next_position(&folder)?;
    let keys: Vec<&String> = points.keys().collect();
    let values: Vec<_> = points
        .values()
        .zip(0..)
        .map(|(value, key)| (key, record_count, at_us, value))
        .collect();
    let record = serde_json::json!({
        "s": record_count + 1, "k": "points", "keys": keys, "points": values,
    });
    // Use a single write: a torn line would also corrupt the next record.
    let (name, line) = (format!("{segment:08}.ndjson"), format!("{record}\n"));
    beneath::append(&folder, &name, line.as_bytes())
}

/// Returns the segment for the next record and the number of existing records, including a previous agent's.
fn next_position(folder: &Dir) -> io::Result<(u64, u64)> {
    let number = |name: &str| name.strip_suffix(".ndjson")?.parse::<u32>().ok();
    let names = folder.entries()?.flatten();
    let names = names.filter_map(|entry| entry.file_name().into_string().ok());
    let newest = names.filter_map(|name| Some((u64::from(number(&name)?), name)));
    let Some((segment, name)) = newest.max() else {
        return Ok((1, 0));
    };
    let mut content = Vec::new();
    let file = beneath::open(folder, &name)?;
    file.take(MAX_SEGMENT_BYTES).read_to_end(&mut content)?;
    let lines = content.iter().filter(|byte| **byte == b'\n').count() as u64;
    let record_count = segment.saturating_sub(1) * RECORDS_PER_SEGMENT + lines;
    let is_full = lines >= RECORDS_PER_SEGMENT;
    Ok((segment + u64::from(is_full), record_count))
}

/// Returns the readings of the attempt's devices by metric name.
fn points(attempt: &Attempt, devices: &[DeviceSample]) -> BTreeMap<String, f64> {
    let assignment = &attempt.assignment;
    // Prefix the metric name with the rank in a multi-node run, because device indices repeat across nodes.
    let rank_prefix = match assignment.member_count {
        0 | 1 => String::new(),
        _ => format!("member_{}/", assignment.key.member),
    };
    let granted = assignment.devices.iter().filter_map(|device| {
        let sample = devices.iter().find(|sample| sample.device == device.id)?;
        Some((device.index, sample))
    });
    granted
        .flat_map(|(index, sample)| {
            let value = |(quantity, name)| Some((name, sample.value(quantity)?));
            let readings = GPU_METRICS.into_iter().filter_map(value);
            readings.map(move |(name, value)| (index, name, value))
        })
        .map(|(index, name, value)| (format!("system/{rank_prefix}gpu_{index}_{name}"), value))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use agent_core::{Assignment, GrantedDevice};
    use std::fs;
    use std::path::PathBuf;

    fn attempt(folder: PathBuf, ranks: u32) -> Attempt {
        let assignment = serde_json::json!({
            "key": {"run": 17, "attempt": 1, "member": 0}, "epoch": 1, "intent": "run", "grace_ms": 0,
            "workload": {"name": "train", "command": ["true"], "display_id": "run-17"},
            "member_count": ranks, "fence": false,
        });
        let mut assignment: Assignment = serde_json::from_value(assignment).unwrap();
        assignment.devices = vec![GrantedDevice {
            id: "GPU-3".to_owned(),
            index: 3,
            share_milli: 1000,
            memory_mib: 0,
            model: "T4-16G".to_owned(),
            simulated: false,
        }];
        Attempt { assignment, folder }
    }

    fn busy(used: f64) -> Vec<DeviceSample> {
        let device = |id: &str| DeviceSample {
            device: id.to_owned(),
            values: BTreeMap::from([(Quantity::Utilization, used)]),
            ..DeviceSample::default()
        };
        vec![device("GPU-0"), device("GPU-3")]
    }

    #[test]
    fn sequence_numbers_continue_across_files_and_agent_restarts() {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(attempt(folder.path().to_owned(), 1).spool()).unwrap();
        let count = RECORDS_PER_SEGMENT + 2;
        for _ in 0..count {
            // Calls share no state, so each one behaves like a restarted agent.
            append(&attempt(folder.path().to_owned(), 1), &busy(97.0), 5).unwrap();
        }
        let attempt = attempt(folder.path().to_owned(), 1);
        let mut segments: Vec<_> = fs::read_dir(attempt.spool().join(attempt.device_journal()))
            .unwrap()
            .map(|entry| entry.unwrap().path())
            .collect();
        segments.sort();
        assert_eq!(segments.len(), 2);
        let text: String = segments
            .iter()
            .map(|path| fs::read_to_string(path).unwrap())
            .collect();
        let records: Vec<serde_json::Value> = text
            .lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect();
        let sequences: Vec<u64> = records
            .iter()
            .filter_map(|record| record["s"].as_u64())
            .collect();
        assert_eq!(sequences, (1..=count).collect::<Vec<_>>());
        let expected = serde_json::json!({
            "s": 1, "k": "points", "keys": ["system/gpu_3_utilization_percentage"],
            "points": [[0, 0, 5, 97.0]],
        });
        assert_eq!(records[0], expected);
    }

    #[test]
    fn multi_node_metric_names_include_rank_and_empty_readings_are_skipped() {
        let folder = tempfile::tempdir().unwrap();
        let attempt = attempt(folder.path().to_owned(), 2);
        let names: Vec<String> = points(&attempt, &busy(1.0)).into_keys().collect();
        assert_eq!(names, ["system/member_0/gpu_3_utilization_percentage"]);
        append(&attempt, &busy(1.0)[..1], 5).unwrap();
        assert!(!attempt.spool().exists());
    }
}
