//! A metric value as MLflow clients send it.

use crate::request::{Float64, Int64, Time};
use platform_spec::tracking::Point;
use serde::Deserialize;

/// One logged metric value.
#[derive(Debug, Clone, Deserialize)]
pub struct Metric {
    /// Metric name.
    pub key: String,
    /// Measured value.
    pub value: Float64,
    /// Time of the measurement.
    pub timestamp: Time,
    /// Training step of the measurement.
    #[serde(default)]
    pub step: Int64,
    /// The logged model that the metric refers to.
    pub model_id: Option<String>,
    /// Name of the evaluation data set.
    pub dataset_name: Option<String>,
    /// Digest of the evaluation data set.
    pub dataset_digest: Option<String>,
}

impl Metric {
    /// Converts the value to the tracking store's point type.
    pub fn point(&self) -> Point {
        Point {
            step: self.step.0,
            time_us: self.timestamp.us,
            value: self.value.0,
        }
    }
}
