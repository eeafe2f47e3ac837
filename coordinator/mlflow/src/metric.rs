//! A metric value as MLflow clients send it.

use crate::request::{Float64, Int64, Time};
use platform_spec::tracking::Point;
use serde::Deserialize;

/// A value of a metric.
#[derive(Debug, Clone, Deserialize)]
pub struct Metric {
    /// Name.
    pub key: String,
    /// Value.
    pub value: Float64,
    /// When it was measured.
    pub timestamp: Time,
    /// Step at which it was measured.
    #[serde(default)]
    pub step: Int64,
    /// The logged model that it is about.
    pub model_id: Option<String>,
    /// The data set on which it was measured.
    pub dataset_name: Option<String>,
    /// Digest of that.
    pub dataset_digest: Option<String>,
}

impl Metric {
    /// As the tracking store takes it.
    pub fn point(&self) -> Point {
        Point {
            step: self.step.0,
            time_us: self.timestamp.us,
            value: self.value.0,
        }
    }
}
