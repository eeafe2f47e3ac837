//! Settings of a coordinator.

use coordinator_services::blobs::bucket::FilesConfig;
use coordinator_tracking::Database;
use metrics_exporter_prometheus::PrometheusHandle;
use platform_transport::Certificate;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

#[derive(Debug, Clone)]
pub struct CoordinatorConfig {
    pub data_folder: PathBuf,
    /// Database of the tracking store. Defaults to SQLite in the data folder.
    pub database: Option<Database>,
    pub files: FilesConfig,
    /// Listen address. Must be loopback unless the coordinator is a cluster member.
    pub listen: SocketAddr,
    /// Public TLS certificate that a cluster member presents to browsers.
    pub certificate: Option<Certificate>,
    pub lease: Duration,
    pub local_user: String,
    /// Prometheus renderer, if metrics are enabled.
    pub metrics: Option<PrometheusHandle>,
}

/// Default time without a heartbeat after which an agent's runs are stopped and rescheduled.
pub const DEFAULT_LEASE: Duration = Duration::from_secs(30);

/// Allowed lease durations. Shorter leases expire on briefly busy nodes, and longer ones delay failover too much.
pub const LEASE_RANGE: RangeInclusive<Duration> =
    Duration::from_secs(2)..=Duration::from_secs(3600);
