//! Paths that middleware treats specially.

/// Path from which gateways read the routing table. Gateway tokens are valid for this path and its subpaths.
pub const ROUTES: &str = "/v1/routes";
/// Path to which gateways report traffic. Apart from [`ROUTES`], it is the only path that accepts gateway tokens.
pub const TRAFFIC: &str = "/v1/traffic";
/// Path of the cluster status, which coordinators serve even when there is no leader.
pub const CLUSTER: &str = "/v1/cluster";
