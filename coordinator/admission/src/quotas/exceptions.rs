//! What the containers of single tenants may do that those of all others may not.

use serde::{Deserialize, Serialize};

/// Why a tenant has an exception.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExceptionGrant {
    /// In the words of who gave it.
    pub reason: String,
    /// Who gave it, as the actor of an entry.
    pub by: String,
    /// Since when.
    pub since_us: u64,
}
