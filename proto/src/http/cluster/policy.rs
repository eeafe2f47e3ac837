//! Dry runs of a changed policy.

use platform_spec::PolicyView;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Request to try a policy on past submissions. Nothing is changed.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PolicyTest {
    /// Policy to try.
    pub policy: PolicyView,
    /// Try it on everything that was submitted since this time.
    pub since_us: u64,
}

/// Result of trying a policy on past submissions.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PolicyTested {
    /// Number of runs and releases that were checked.
    pub judged: u64,
    /// Those that the policy would have refused, newest first.
    pub refused: Vec<RefusedUnderPolicy>,
}

/// A run or release that a policy would have refused.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RefusedUnderPolicy {
    /// `run-17`, or `churn/v3` for a release.
    pub what: String,
    /// User who submitted it.
    pub user: String,
    /// Tenant that is charged.
    pub tenant: String,
    /// Error that the user would have got.
    pub message: String,
}
