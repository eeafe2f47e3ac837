//! Views of deployments and drift.

mod deployments;
mod drift;

pub use deployments::*;
pub use drift::{ColumnDrift, Drift, drift, drift_page};
