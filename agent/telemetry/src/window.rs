//! Aggregates the samples between two reports to the coordinator.
//!
//! Utilization and power are averaged so that short bursts count. Other quantities use the latest value.

use super::{Quantity, Sample};
use std::collections::BTreeMap;

const AVERAGED: [Quantity; 3] = [
    Quantity::Utilization,
    Quantity::MemoryUtilization,
    Quantity::Power,
];

/// Accumulates the telemetry samples taken since the last report to the coordinator.
#[derive(Debug, Default)]
pub struct SampleWindow {
    last: Option<Sample>,
    /// Sum and count of the readings, by device and quantity.
    sums: BTreeMap<(String, Quantity), (f64, u32)>,
}

impl SampleWindow {
    pub fn add(&mut self, sample: Sample) {
        for device in &sample.devices {
            for quantity in AVERAGED {
                if let Some(value) = device.value(quantity) {
                    let sum = self.sums.entry((device.device.clone(), quantity));
                    let (sum, count) = sum.or_default();
                    *sum += value;
                    *count += 1;
                }
            }
        }
        self.last = Some(sample);
    }

    /// Returns the aggregated sample and resets the window.
    pub fn take(&mut self) -> Option<Sample> {
        let mut sample = self.last.take()?;
        for ((id, quantity), (sum, count)) in std::mem::take(&mut self.sums) {
            let mut devices = sample.devices.iter_mut();
            // Omit a quantity that is missing from the latest sample instead of reporting stale data.
            if let Some(value) = devices
                .find(|device| device.device == id)
                .and_then(|device| device.values.get_mut(&quantity))
            {
                *value = sum / f64::from(count);
            }
        }
        Some(sample)
    }
}

#[cfg(test)]
mod tests {
    use super::super::DeviceSample;
    use super::*;

    fn sample(values: &[(Quantity, f64)]) -> Sample {
        Sample {
            devices: vec![DeviceSample {
                device: "GPU-1".to_owned(),
                values: values.iter().copied().collect(),
                ..DeviceSample::default()
            }],
            ..Sample::default()
        }
    }

    #[test]
    fn averages_utilization_and_keeps_last_temperature() {
        use Quantity::{Temperature, Utilization};
        let mut window = SampleWindow::default();
        assert_eq!(window.take(), None);
        for (used, degrees) in [(100.0, 50.0), (0.0, 60.0), (50.0, 55.0)] {
            window.add(sample(&[(Utilization, used), (Temperature, degrees)]));
        }
        let aggregate = window.take();
        assert_eq!(
            aggregate,
            Some(sample(&[(Utilization, 50.0), (Temperature, 55.0)]))
        );
        assert_eq!(window.take(), None, "take should reset the window");
        // If the driver hangs during the last sample, no readings are reported.
        window.add(sample(&[(Utilization, 100.0)]));
        window.add(sample(&[]));
        assert_eq!(window.take(), Some(sample(&[])));
    }
}
