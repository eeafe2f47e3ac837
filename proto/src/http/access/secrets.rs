//! API types for setting and listing a tenant's secrets.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A new value for a secret. The API never returns it.
#[derive(Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SecretRequest {
    /// The value, at most 32 KiB.
    pub value: String,
}

/// A secret, without its value.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SecretView {
    /// Name of the secret.
    pub name: String,
    /// Tenant whose runs may read it.
    pub tenant: String,
    /// Time at which the value was set.
    pub set_us: u64,
    /// Actor that set the value, for example `user:ana@nlp`.
    pub set_by: String,
    /// Deployments whose replicas need the secret to start. Only in the response to a removal.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub needed_by: Vec<String>,
}

/// The secrets of a tenant.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SecretList {
    /// Secrets, sorted by name.
    pub secrets: Vec<SecretView>,
}
