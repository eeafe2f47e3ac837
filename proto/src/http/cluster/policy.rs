//! API types for testing a proposed policy against past submissions without applying it.

use platform_spec::PolicyView;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Request to test a policy against past submissions without applying it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PolicyTest {
    /// Policy to test.
    pub policy: PolicyView,
    /// Start of the period whose submissions are tested.
    pub since_us: u64,
}

/// Result of testing a policy against past submissions.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(remote = "PolicyTested")]
pub struct PolicyTested {
    /// Number of runs and releases that were checked.
    pub judged: u64,
    /// Submissions that the policy would have rejected, newest first.
    pub refused: Vec<RefusedUnderPolicy>,
}
platform_spec::serialize_both_names!(PolicyTested: judged as "checked");

/// A run or release that a policy would have rejected.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RefusedUnderPolicy {
    /// Id of the run or release, for example `run-17` or `churn/v3`.
    pub what: String,
    /// User who submitted it.
    pub user: String,
    /// Tenant that is charged.
    pub tenant: String,
    /// Error that the user would have received.
    pub message: String,
}
