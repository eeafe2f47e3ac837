//! The command that sets a quota.

use crate::audit::Record;
use crate::state::{ApplyResult, CommandHandler, Event, State};
use coordinator_admission::quotas::QuotaDimension;
use platform_spec::{PoolName, TenantName};
use serde::{Deserialize, Serialize};

/// A tenant's line in a pool, as it is to be.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaChange {
    /// Tenant.
    pub tenant: TenantName,
    /// Pool.
    pub pool: PoolName,
    /// Device model, as nodes report it; absent: the line over all models.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub model: Option<String>,
    /// Guaranteed thousandths of devices; absent: no line.
    pub gpu_milli: Option<u64>,
    /// Ceiling; absent: none.
    #[serde(default)]
    pub limit_milli: Option<u64>,
    /// The most that others may use of it while it is idle; absent: all.
    #[serde(default)]
    pub lend_milli: Option<u64>,
}

impl QuotaChange {
    /// What the line is about.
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
