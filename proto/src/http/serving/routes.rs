//! The routing table that gateways fetch, and the traffic reports that they send.

use super::usage::UsageReport;
use platform_spec::TokenLimits;
use platform_spec::services::ServiceRouting;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The gateways' routing table: all served models and their replicas.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct RouteTable {
    /// Table version, which increases with each change. Pass it as `after` to wait for the next one.
    pub index: u64,
    /// Models, by name.
    pub models: Vec<ModelRoute>,
    /// Workspaces that have a live run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub workspaces: Vec<WorkspaceRoute>,
}

/// A workspace, which the gateways' workspace listener serves as `/TENANT/USER/NAME/`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WorkspaceRoute {
    /// Tenant that the owner belongs to.
    pub tenant: String,
    /// The owner.
    pub user: String,
    /// Name of the workspace.
    pub name: String,
    /// Whether the IDE expects the complete path. Otherwise the gateway removes `/TENANT/USER/NAME`.
    pub keeps_prefix: bool,
    /// The IDE, once it is ready.
    pub replica: Option<ReplicaRoute>,
}

/// Request header with which a gateway says that it can route services. Older coordinators would reject a parameter.
pub const ROUTES_SERVICES_HEADER: &str = "x-platform-routes-services";

/// Request header with which a gateway says that it enforces [`VersionRoute::allowed_tenants`].
pub const ROUTES_ACCESS_HEADER: &str = "x-platform-routes-access";

/// Long-poll timeout for a change to the [`RouteTable`].
pub const ROUTES_WAIT_MS: u64 = 20_000;

/// Routes for one model.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ModelRoute {
    /// Name of the model, which is served as `/NAME`.
    pub model: String,
    /// Tenant that owns the deployment.
    pub tenant: String,
    /// Versions with replicas, oldest first. Each is served as `/NAME/vN`.
    pub versions: Vec<VersionRoute>,
    /// Limits in tokens per minute, for all versions together.
    #[serde(default, skip_serializing_if = "TokenLimits::is_empty")]
    pub token_limits: TokenLimits,
}

/// A served version of a model.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct VersionRoute {
    /// Version of the model.
    pub version: u64,
    /// Percentage of requests to `/NAME` routed to this version. If 0, it only serves `/NAME/vN`.
    pub weight_percent: u32,
    /// Whether this version is a canary. If it gets too little traffic for a comparison, the gateway sends the model's
    /// example inputs to all versions.
    pub canary: bool,
    /// Percentage of requests to `/NAME` mirrored to this version. The responses are discarded.
    #[serde(default)]
    pub shadow_percent: u32,
    /// Whether the model is stateful. If so, a request that may have reached a replica is not retried on another.
    #[serde(default)]
    pub stateful: bool,
    /// Whether the version is scaled to zero for lack of traffic, or is restarting. The next request wakes it.
    #[serde(default)]
    pub asleep: bool,
    /// Set if the version is a service: a command with its own HTTP server.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<ServiceRouting>,
    /// Time without data from a replica after which a request fails, in milliseconds. Absent: one minute.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<u64>,
    /// Origins whose pages may call this version, such as `https://app.example.com`, or `*` for all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cors_origins: Vec<String>,
    /// Tenants that may call this version, including sub-tenants. Absent: all. Platform administrators always may.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allowed_tenants: Option<Vec<String>>,
    /// Maximum size of a request body, in bytes. Absent: 64 MiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_body_bytes: Option<u64>,
    /// Replicas that are ready.
    pub replicas: Vec<ReplicaRoute>,
}

/// Marks a 503 response from an agent that could not deliver the request, as opposed to one from the replica.
pub const UNDELIVERED_HEADER: &str = "x-platform-undelivered";

/// A replica that accepts requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReplicaRoute {
    /// Id of the replica, for example `run-17-1-0`: run, attempt and rank.
    pub id: String,
    /// Endpoint: `unix:/PATH` on the gateway's own machine, or `tls:HOST:PORT/NODE/run-17-1-0` through the agent of its
    /// node.
    pub endpoint: String,
}

/// Exit status of a replica that dropped a connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReplicaEnd {
    /// Crash description, if the replica crashed. The dropped request may have caused it and must not be retried.
    pub crash: Option<String>,
}

/// Maximum wait for the exit status of a replica that dropped a connection.
pub const REPLICA_END_WAIT_MS: u64 = 2_000;

/// Requests that a gateway has served since its last report.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TrafficReport {
    /// Id of the gateway, regenerated on each start.
    pub gateway: String,
    /// URL of the gateway, for example `http://127.0.0.1:7480`.
    pub url: String,
    /// URL of its workspace listener. Sent only after a response with `accepts_usage`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workspaces_url: Option<String>,
    /// `index` of the oldest routing table that the gateway still uses, including for in-flight requests.
    pub routes: u64,
    /// Versions with completed or in-flight requests.
    pub versions: Vec<VersionTraffic>,
    /// Tokens and engine load. Sent only after a response with `accepts_usage`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub usage: Option<UsageReport>,
}

/// Requests to one version of a model.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct VersionTraffic {
    /// Name of the model.
    pub model: String,
    /// Version of the model.
    pub version: u64,
    /// Requests completed since the last report, including the gateway's probes.
    pub requests: u64,
    /// Requests that failed: status 5xx, a broken connection or an unreachable replica.
    pub errors: u64,
    /// Number of probes: requests with the model's example input that the gateway itself sent to evaluate a canary.
    pub trials: u64,
    /// Requests in progress.
    pub in_flight: u64,
    /// How many of `in_flight` are open WebSockets or event streams of a service.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub streams: u64,
    /// Number of requests by latency. Bucket `b` begins at 2^(b/8) microseconds.
    pub latencies: BTreeMap<u32, u64>,
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

/// Returns the histogram bucket for a duration. Bucket `b` starts at `2^(b/8)` microseconds, in steps of 9 %.
pub fn latency_bucket(duration_us: u64) -> u32 {
    (duration_us.max(1) as f64).log2().mul_add(8.0, 1e-9) as u32
}

/// Returns a bucket's upper bound in microseconds.
pub fn latency_bucket_end_us(bucket: u32) -> f64 {
    (f64::from(bucket + 1) / 8.0).exp2()
}
