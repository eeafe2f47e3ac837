//! What gateways read about served models, and what they report.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// All served models with their replicas. Gateways send requests by it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct RouteTable {
    /// Number of this table, which grows with each change. Pass it as `after` to wait for the next one.
    pub index: u64,
    /// Models, by name.
    pub models: Vec<ModelRoute>,
}

/// How long an unchanged [`RouteTable`] is waited for.
pub const ROUTES_WAIT_MS: u64 = 20_000;

/// Where the requests to one model go.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ModelRoute {
    /// Name of the model, which is served as `/NAME`.
    pub model: String,
    /// Tenant that serves it.
    pub tenant: String,
    /// Versions with replicas, oldest first. Each is served as `/NAME/vN`.
    pub versions: Vec<VersionRoute>,
}

/// A served version of a model.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VersionRoute {
    /// Version of the model.
    pub version: u64,
    /// Part of the requests to `/NAME` that it receives, in percent. 0: it answers only `/NAME/vN`.
    pub weight_percent: u32,
    /// Whether it is a canary. If it receives too few requests for a comparison, the gateway sends the example inputs
    /// of the model to all versions.
    pub canary: bool,
    /// Part of the requests to `/NAME` that are copied to it, in percent. Its responses are discarded.
    #[serde(default)]
    pub shadow_percent: u32,
    /// Whether it keeps state between requests. A request that may have reached one replica is then never sent to
    /// another.
    #[serde(default)]
    pub stateful: bool,
    /// Whether its replicas are stopped because it had no requests, or are starting again. The next request starts
    /// them.
    #[serde(default)]
    pub asleep: bool,
    /// Replicas that are ready.
    pub replicas: Vec<ReplicaRoute>,
}

/// A replica that accepts requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReplicaRoute {
    /// Id of the replica, for example `run-17-1-0`: run, attempt and member.
    pub id: String,
    /// Endpoint: `unix:/PATH` on the gateway's own machine, or `tls:HOST:PORT/NODE/run-17-1-0` through the agent of its
    /// node.
    pub endpoint: String,
}

/// How a replica ended that broke a connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReplicaEnd {
    /// How its program crashed. The request may be the cause, so that it must not be sent to another replica. Absent:
    /// it did not crash.
    pub crash: Option<String>,
}

/// How long the end of a replica is waited for that broke off.
pub const REPLICA_END_WAIT_MS: u64 = 2_000;

/// Requests that a gateway has served since its last report.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TrafficReport {
    /// Id of the gateway, which is new after each start.
    pub gateway: String,
    /// URL of the gateway, for example `http://127.0.0.1:7480`.
    pub url: String,
    /// `index` of the route table in use. No request is in progress by an older one.
    pub routes: u64,
    /// Versions that had requests, or have some in progress.
    pub versions: Vec<VersionTraffic>,
}

/// Requests to one version of a model.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct VersionTraffic {
    /// Name of the model.
    pub model: String,
    /// Version of the model.
    pub version: u64,
    /// Requests answered since the last report, with the gateway's own trials.
    pub requests: u64,
    /// Requests that failed: status 5xx, a broken connection or an unreachable replica.
    pub errors: u64,
    /// Requests that the gateway has made itself.
    pub trials: u64,
    /// Requests in progress.
    pub in_flight: u64,
    /// Number of requests by latency. Bucket `b` begins at 2^(b/8) microseconds.
    pub latencies: BTreeMap<u32, u64>,
}

/// The bucket of a duration: eight to each doubling, so that neighbours are 9 % apart. Bucket `b` begins at
/// `2^(b/8)` microseconds.
pub fn latency_bucket(duration_us: u64) -> u32 {
    (duration_us.max(1) as f64).log2().mul_add(8.0, 1e-9) as u32
}

/// Where a bucket ends, in microseconds.
pub fn latency_bucket_end_us(bucket: u32) -> f64 {
    (f64::from(bucket + 1) / 8.0).exp2()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latency_falls_within_its_bucket_bounds() {
        for duration_us in [1_u64, 2, 3, 8, 9, 100, 1_000, 1_024, 65_536, 3_600_000_000] {
            let bucket = latency_bucket(duration_us);
            let exact = duration_us as f64;
            assert!(
                exact < latency_bucket_end_us(bucket) * (1.0 + 1e-9),
                "{duration_us}"
            );
            assert!(
                bucket == 0 || exact >= latency_bucket_end_us(bucket - 1) * (1.0 - 1e-9),
                "{duration_us}"
            );
        }
    }
}
