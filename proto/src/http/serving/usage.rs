//! The use of language models: what gateways report, and what users read and limit.

use platform_spec::{CallerTokens, LimitScope, TokenBatch, TokenCounts, TokenLimits};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The part of a traffic report that is about language models and canaries. Unknown fields are ignored.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct UsageReport {
    /// Engine metrics read since the last report, by replica id.
    pub engines: BTreeMap<String, EngineLoad>,
    /// Speed of the answers that ended since the last report.
    pub speeds: Vec<AnswerSpeeds>,
    /// Tokens counted since the last report, which the other gateways apply to their limits.
    pub spent: Vec<CallerTokens>,
    /// Running totals that the coordinator has not confirmed.
    pub tokens: Vec<TokenBatch>,
    /// Whether the gateway is stopping, and so cannot send `tokens` later.
    pub stopping: bool,
    /// Responses since the last report, of the deployments that have a canary.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub cohorts: Vec<CohortTraffic>,
}

/// A class of similar requests, within which a canary's share of 4xx responses is compared with production's.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
pub struct Cohort {
    /// Hash of the caller's tenant and name.
    pub caller: u16,
    /// Hash of the method and the start of the path.
    pub route: u16,
    /// The canary's weight when the requests were routed. `null` if a session chose the version.
    pub canary_percent: Option<u32>,
}

/// One version's responses to one cohort.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CohortTraffic {
    /// Name of the deployment.
    pub model: String,
    /// Version of the deployment.
    pub version: u64,
    /// The class of requests.
    pub cohort: Cohort,
    /// Responses from replicas with a status below 400.
    pub accepted: u64,
    /// Responses from replicas with a 4xx status.
    pub rejected: u64,
    /// Status of the last rejected response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rejected_status: Option<u16>,
}

/// The load of one engine, from its own metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct EngineLoad {
    /// Requests being processed.
    pub running: u64,
    /// Requests in the engine's queue.
    pub waiting: u64,
    /// Used part of the KV cache, in thousandths, if the engine reports it.
    pub cache_permille: Option<u32>,
}

/// How fast one version of a language model answered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AnswerSpeeds {
    /// Name of the deployment.
    pub model: String,
    /// Version of the deployment.
    pub version: u64,
    /// Number of answers by time per generated token. Bucket `b` begins at 2^(b/8) microseconds.
    pub token_latencies: BTreeMap<u32, u64>,
}

/// The response to a traffic report.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TrafficReceipt {
    /// Whether every coordinator accepts reports with `usage`.
    pub accepts_usage: bool,
    /// Whether the report's `tokens` are stored durably. If not, the gateway sends them again.
    pub tokens_stored: bool,
    /// Tokens that other gateways have counted since this gateway's last report.
    pub spent_elsewhere: Vec<CallerTokens>,
    /// URL of the console, where the visitor of a web app can sign in.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub console_url: Option<String>,
}

/// A deployment's tokens by caller, and its limits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TokenUsage {
    /// Start of the period, rounded down to a quarter of an hour.
    pub since_us: u64,
    /// End of the period, rounded up to a quarter of an hour.
    pub until_us: u64,
    /// Callers, most tokens first.
    pub callers: Vec<CallerTokens>,
    /// Sum of `callers`.
    pub total: TokenCounts,
    /// Current limits.
    pub limits: TokenLimits,
}

/// A change to one of a deployment's token limits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TokenLimitRequest {
    /// Whom the limit applies to.
    pub scope: LimitScope,
    /// The new limit. `null` removes the limit.
    pub tokens_per_minute: Option<u64>,
    /// Reason to record in the audit log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Return the resulting limits without storing them.
    #[serde(default)]
    pub dry_run: bool,
}
