//! Paths that middleware treats specially.

/// The route table of gateways. A gateway's token is valid for this path and those below it.
pub const ROUTES: &str = "/v1/routes";
/// Traffic reports, the only other path for which a gateway's token is valid.
pub const TRAFFIC: &str = "/v1/traffic";
/// The status of the cluster, which a coordinator also serves without a leader.
pub const CLUSTER: &str = "/v1/cluster";
