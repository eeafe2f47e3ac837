//! Paths that middleware treats specially.

/// Path from which gateways read the routing table. Gateway tokens are valid for this path and its subpaths.
pub const ROUTES: &str = "/v1/routes";
/// Path at which gateways validate browser sessions. It only reads, but uses POST to keep the cookie out of the URL.
pub const CHECK_SESSION: &str = "/v1/routes/sessions/check";
/// Path to which gateways report traffic. Apart from [`ROUTES`], it is the only path that accepts gateway tokens.
pub const TRAFFIC: &str = "/v1/traffic";
/// Path of the cluster status, which coordinators serve even when there is no leader.
pub const CLUSTER: &str = "/v1/cluster";
/// Route on which a provisioner reports and reads jobs. Only it and [`CLAIM_JOB`] accept provisioner tokens.
pub const SYNC_JOBS: &str = "/v1/pools/{pool}/provisioner";
pub const CLAIM_JOB: &str = "/v1/pools/{pool}/jobs/{job}/claim";

/// Whether an auditor may call this route. Auditors see all tenants, so no route here may return code or data.
pub fn admits_auditors(method: &str, route: &str) -> bool {
    match method {
        "GET" | "HEAD" => matches!(
            route,
            "/v1/audit"
                | "/v1/budgets"
                | "/v1/cost"
                | "/v1/cost/chargeback"
                | "/v1/cost/export"
                | "/v1/cost/tags"
                | "/v1/cost/waste"
                | "/v1/openapi.json"
                | "/v1/prices"
                | "/v1/time-zone"
                | "/v1/whoami"
        ),
        "POST" => matches!(route, "/v1/login" | "/v1/session/codes"),
        _ => false,
    }
}
