//! Per-tenant exceptions to the container security restrictions.

use serde::{Deserialize, Serialize};

/// Records who exempted a tenant from a container security restriction, when and why.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExceptionGrant {
    pub reason: String,
    /// Actor who granted the exception, as named in the audit log.
    pub by: String,
    pub since_us: u64,
}
