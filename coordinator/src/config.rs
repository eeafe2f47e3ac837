//! Settings of a coordinator.

use coordinator_tracking::Database;
use metrics_exporter_prometheus::PrometheusHandle;
use platform_transport::Certificate;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

/// How a coordinator runs.
#[derive(Debug, Clone)]
pub struct CoordinatorConfig {
    /// Everything it keeps lies beneath.
    pub data_folder: PathBuf,
    /// Where the tracking store stands, when not in an SQLite of its own beneath.
    pub database: Option<Database>,
    /// Where to listen; loopback only, but for a member of a cluster.
    pub listen: SocketAddr,
    /// What browsers are shown by a member of a cluster.
    pub certificate: Option<Certificate>,
    /// Lease granted to agents.
    pub lease: Duration,
    /// User that the local administrator's token speaks for.
    pub local_user: String,
    /// Renders the process's metrics, when it records any.
    pub metrics: Option<PrometheusHandle>,
}

/// Lease granted to agents unless told otherwise: an agent may be unheard for so long before its
/// runs are stopped and started elsewhere.
pub const DEFAULT_LEASE: Duration = Duration::from_secs(30);

/// Leases that may be granted: with less a busy node loses its runs to a hiccup, and with more a dead one
/// keeps them for longer than anybody waits.
pub const LEASE_RANGE: RangeInclusive<Duration> =
    Duration::from_secs(2)..=Duration::from_secs(3600);
