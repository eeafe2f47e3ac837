//! What simulated devices are said to be used, from a file that a trial or a test writes: an index, or `*`
//! for every other device, to its readings.
//!
//! Nothing is made up: a device or a reading that the file does not name is unread, and so is all of them
//! while the file is not there or cannot be understood.

use crate::{DeviceSample, Quantity};
use agent_core::Device;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::Path;

/// Readings by index of the device, or `*`.
pub(crate) type Readings = BTreeMap<String, SimulatedReading>;

/// What the file says of one device.
#[derive(Debug, Clone, Copy, Default, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SimulatedReading {
    /// Of its compute.
    #[serde(default)]
    used_percent: Option<f64>,
    /// Of its memory.
    #[serde(default)]
    memory_used_mib: Option<u64>,
}

/// Reads the file as it is now.
pub(crate) fn read(path: &Path) -> Readings {
    let text = match std::fs::read_to_string(path) {
        Ok(text) => text,
        Err(error) => {
            tracing::warn!(path = %path.display(), %error, "failed to read simulated device readings");
            return Readings::new();
        }
    };
    serde_json::from_str(&text).unwrap_or_else(|error| {
        tracing::warn!(path = %path.display(), %error, "failed to parse simulated device readings");
        Readings::new()
    })
}

/// The sample of one device.
pub(crate) fn sample(device: &Device, readings: &Readings) -> DeviceSample {
    let readings = readings
        .get(&device.index.to_string())
        .or_else(|| readings.get("*"))
        .copied()
        .unwrap_or_default();
    let values = [
        (Quantity::Utilization, readings.used_percent),
        (
            Quantity::MemoryUsed,
            readings.memory_used_mib.map(|mib| mib as f64),
        ),
    ];
    DeviceSample {
        device: device.id.clone(),
        values: values
            .into_iter()
            .filter_map(|(quantity, value)| Some((quantity, value?)))
            .collect(),
        ..DeviceSample::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::simulated;

    #[test]
    fn reports_only_readings_present_in_file() {
        let folder = tempfile::tempdir().expect("failed to create a temporary folder");
        let path = folder.path().join("readings.json");
        let devices = simulated::devices("rig", &["3xT4".parse().expect("devices")]);
        let used = |text: &str| -> Vec<_> {
            std::fs::write(&path, text).expect("failed to write the readings file");
            let readings = read(&path);
            devices
                .iter()
                .map(|device| sample(device, &readings))
                .map(|sample| {
                    let value = |quantity| sample.value(quantity);
                    (value(Quantity::Utilization), value(Quantity::MemoryUsed))
                })
                .collect()
        };
        let unread = (None, None);
        assert_eq!(
            used(
                r#"{"1": {"used_percent": 0, "memory_used_mib": 300}, "*": {"used_percent": 98.5}}"#
            ),
            [
                (Some(98.5), None),
                (Some(0.0), Some(300.0)),
                (Some(98.5), None)
            ]
        );
        for text in ["", "{", "[]", r#"{"0": {"use": 3}}"#, r#"{"7": {}}"#] {
            assert_eq!(used(text), [unread; 3], "{text:?}");
        }
        std::fs::remove_file(&path).expect("failed to remove the readings file");
        assert!(read(&path).is_empty());
    }
}
