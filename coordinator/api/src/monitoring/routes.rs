//! The HTTP operations for health checks and metrics.

use super::{gpu_history, health, prometheus};
use crate::server::operations::Access::{Anyone, Open};
use crate::server::operations::{Routes, routes};
use platform_spec::Role::Viewer;

pub(crate) fn authenticated_routes() -> Routes {
    routes! {
        Costs:
        /// Report GPU allocation and utilization over time
        /// It covers the same tenants as the cost report.
        report_gpu_history = GET "/v1/gpu-history", Anyone(Viewer) => gpu_history::show;
    }
}

pub(crate) fn local_routes() -> Routes {
    routes! {
        Monitoring:
        /// Read the coordinator's metrics in Prometheus format
        read_metrics = GET "/metrics", Anyone(Viewer) => prometheus;
    }
}

pub(crate) fn health_routes() -> Routes {
    routes! {
        Monitoring:
        /// Check that the coordinator is alive
        check_health = GET "/healthz", Open => health;
    }
}
