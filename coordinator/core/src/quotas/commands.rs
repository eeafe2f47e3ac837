//! The commands that set quotas and usage limits.

use crate::audit::Record;
use crate::state::{ApplyResult, CommandHandler, Event, State};
use coordinator_admission::quotas::{QuotaDimension, UsageLimits};
use platform_spec::{PoolName, QUOTAS_LEVEL, TenantName};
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

/// Replace a tenant's usage limits in a pool. The default value removes them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetUsageLimits {
    pub tenant: TenantName,
    pub pool: PoolName,
    pub limits: UsageLimits,
}

impl CommandHandler for SetUsageLimits {
    fn feature_level(&self) -> u32 {
        QUOTAS_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.set_usage_limits(&self.tenant, &self.pool, self.limits)
    }

    fn subject(&self, _events: &[Event]) -> String {
        format!("{}/{}", self.tenant, self.pool)
    }

    fn record(&self, _state: &State) -> Record {
        Record::default()
            .with("per_user_gpu_milli", &self.limits.per_user_gpu_milli)
            .with("cpu_milli", &self.limits.cpu_milli)
            .with("memory_mib", &self.limits.memory_mib)
            .with("user_fair_share", &self.limits.user_fair_share)
    }
}
