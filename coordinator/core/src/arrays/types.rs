//! The stored array, and the command line of each element.

use crate::runs::Run;
use platform_spec::{ArrayId, RunId, TenantName, UserName};
use serde::{Deserialize, Serialize};

/// An array that was admitted. What its elements share they hold themselves.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Array {
    /// Id.
    pub id: ArrayId,
    /// Tenant that is charged.
    pub tenant: TenantName,
    /// Who submitted it.
    pub user: UserName,
    /// Number of elements.
    pub size: u32,
    /// Elements that may be queued or alive at once; absent: all.
    pub most_alive: Option<u32>,
    /// Tenant of who submitted it, where that is not the one charged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub home: Option<TenantName>,
}

impl Array {
    /// The tenant of who submitted it.
    pub fn submitter_tenant(&self) -> &TenantName {
        self.home.as_ref().unwrap_or(&self.tenant)
    }

    /// The runs of its elements, first to last.
    pub fn runs(&self) -> std::ops::Range<RunId> {
        let first = self.id.first_run();
        first..RunId(first.0.saturating_add(u64::from(self.size)))
    }
}

impl Run {
    /// Program and arguments, with the parameters of its element filled in.
    pub fn command(&self) -> Vec<String> {
        self.spec.command_of(self.element.as_deref())
    }
}
