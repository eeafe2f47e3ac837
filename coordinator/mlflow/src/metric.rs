//! Parses the metric values that MLflow clients send, and converts them for the tracking store.

use crate::request::{Float64, Int64, Time};
use platform_spec::tracking::Point;
use serde::Deserialize;

#[derive(Debug, Clone, Deserialize)]
pub struct Metric {
    pub key: String,
    pub value: Float64,
    pub timestamp: Time,
    #[serde(default)]
    pub step: Int64,
    pub model_id: Option<String>,
    pub dataset_name: Option<String>,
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
