//! The command that sets a quota.

use crate::audit::Record;
use crate::state::{ApplyResult, CommandHandler, Event, State};
use coordinator_admission::quotas::QuotaDimension;
use platform_spec::{PoolName, TenantName};
use serde::{Deserialize, Serialize};

/// Set or remove a tenant's quota in a pool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaChange {
    pub tenant: TenantName,
    pub pool: PoolName,
    /// Device model as reported by nodes. `None` for the pool-wide quota.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub model: Option<String>,
    /// Guaranteed milli-GPUs. `None` removes the quota.
    pub gpu_milli: Option<u64>,
    /// Maximum milli-GPUs that the tenant may use, including borrowed GPUs. `None` sets no maximum.
    #[serde(default)]
    pub limit_milli: Option<u64>,
    /// Maximum idle milli-GPUs that others may borrow. `None` means unlimited.
    #[serde(default)]
    pub lend_milli: Option<u64>,
}

impl QuotaChange {
    /// Returns the pool and device model that the quota applies to.
    pub fn dimension(&self) -> QuotaDimension<'_> {
        QuotaDimension {
            pool: &self.pool,
            model: self.model.as_deref(),
        }
    }
}

impl CommandHandler for QuotaChange {
    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.set_quota(self)
    }

    fn subject(&self, _events: &[Event]) -> String {
        match &self.model {
            Some(model) => format!("{}/{}/{model}", self.tenant, self.pool),
            None => format!("{}/{}", self.tenant, self.pool),
        }
    }

    fn record(&self, _state: &State) -> Record {
        Record::default()
            .with("gpu_milli", &self.gpu_milli)
            .with("limit_milli", &self.limit_milli)
            .with("lend_milli", &self.lend_milli)
    }
}
