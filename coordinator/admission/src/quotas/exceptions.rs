//! Per-tenant exceptions to the container security restrictions.

use serde::{Deserialize, Serialize};

/// The record of an exception granted to a tenant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExceptionGrant {
    pub reason: String,
    /// Actor who granted the exception, as named in the audit log.
    pub by: String,
    pub since_us: u64,
}
