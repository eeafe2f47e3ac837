//! Loads readings for simulated devices from a JSON file, keyed by device index or `*` for all other devices.
//!
//! Values that the file omits have no reading. A missing or invalid file yields no readings at all.

use crate::{DeviceSample, Quantity};
use agent_core::Device;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::Path;

/// Simulated readings by device index. The key `*` applies to all devices that have no entry of their own.
pub(crate) type Readings = BTreeMap<String, SimulatedReading>;

#[derive(Debug, Clone, Copy, Default, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SimulatedReading {
    #[serde(default)]
    used_percent: Option<f64>,
    #[serde(default)]
    memory_used_mib: Option<u64>,
}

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
