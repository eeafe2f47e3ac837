//! Settings without their history: no creation times, authors or versions, so that equal settings compare equal.

use crate::budgets::Budget;
use coordinator_admission::Rejection;
use coordinator_admission::quotas::{Quota, QuotaDimension, UsageLimits};
use platform_spec::volumes::Volume;
use platform_spec::{Exception, Policy, Pool, PoolName, RetentionPolicy, TenantName};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

pub type Settings = BTreeMap<SettingId, Setting>;

/// One entry of a settings file.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Setting {
    Tenant(TenantSettings),
    Pool(Pool),
    Quota(QuotaSettings),
    /// `created_us` is 0.
    Budget(Budget),
    Volume(Volume),
    Policy(Box<PolicySettings>),
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TenantSettings {
    pub name: TenantName,
    pub parent: Option<TenantName>,
    pub weight: u32,
    /// The reason for each exception.
    pub exceptions: BTreeMap<Exception, String>,
    pub owned_tags: BTreeSet<(String, String)>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct QuotaId {
    pub tenant: TenantName,
    pub pool: PoolName,
    /// GPU model, or `None` for the pool-wide quota.
    pub model: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct QuotaSettings {
    pub id: QuotaId,
    pub gpus: Option<Quota>,
    /// Unused in the quota of a GPU model.
    pub limits: UsageLimits,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PolicySettings {
    /// `version` is 0.
    pub policy: Policy,
    pub retention: RetentionPolicy,
}

/// Identifies a [`Setting`]. Exports list settings in this order.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SettingId {
    Tenant(TenantName),
    Pool(PoolName),
    Quota(QuotaId),
    Budget(String),
    Volume(String),
    Policy,
}

/// Adds, replaces or removes a setting.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SettingChange {
    pub id: SettingId,
    /// The value on which the change is based. If the state has another, the change is a conflict.
    pub before: Option<Setting>,
    pub after: Option<Setting>,
}

/// A rejection or a warning, with the setting that causes it.
#[derive(Debug, Clone, PartialEq)]
pub struct SettingProblem {
    pub id: SettingId,
    pub rejection: Rejection,
}

impl QuotaId {
    pub fn dimension(&self) -> QuotaDimension<'_> {
        QuotaDimension {
            pool: &self.pool,
            model: self.model.as_deref(),
        }
    }
}

impl Setting {
    pub fn id(&self) -> SettingId {
        match self {
            Self::Tenant(tenant) => SettingId::Tenant(tenant.name.clone()),
            Self::Pool(pool) => SettingId::Pool(pool.name.clone()),
            Self::Quota(quota) => SettingId::Quota(quota.id.clone()),
            Self::Budget(budget) => SettingId::Budget(budget.name.clone()),
            Self::Volume(volume) => SettingId::Volume(volume.name.clone()),
            Self::Policy(_) => SettingId::Policy,
        }
    }
}

impl SettingId {
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Tenant(_) => "tenant",
            Self::Pool(_) => "pool",
            Self::Quota(_) => "quota",
            Self::Budget(_) => "budget",
            Self::Volume(_) => "volume",
            Self::Policy => "policy",
        }
    }

    /// Returns the subject that the audit log also uses when the setting is changed by its own command.
    pub fn subject(&self) -> String {
        match self {
            Self::Tenant(name) => name.to_string(),
            Self::Pool(name) => name.to_string(),
            Self::Quota(QuotaId {
                tenant,
                pool,
                model: None,
            }) => format!("{tenant}/{pool}"),
            Self::Quota(QuotaId {
                tenant,
                pool,
                model: Some(model),
            }) => format!("{tenant}/{pool}/{model}"),
            Self::Budget(name) | Self::Volume(name) => name.clone(),
            Self::Policy => "policy".to_owned(),
        }
    }

    pub fn problem(&self, rejection: Rejection) -> Box<SettingProblem> {
        Box::new(SettingProblem {
            id: self.clone(),
            rejection,
        })
    }
}

impl fmt::Display for SettingId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Policy => formatter.write_str("policy"),
            _ => write!(formatter, "{} {}", self.kind(), self.subject()),
        }
    }
}

/// Returns the changes that turn `before` into `after`.
pub fn difference(before: &Settings, after: &Settings) -> Vec<SettingChange> {
    let ids: BTreeSet<&SettingId> = before.keys().chain(after.keys()).collect();
    ids.into_iter()
        .filter(|id| before.get(id) != after.get(id))
        .map(|id| SettingChange {
            id: id.clone(),
            before: before.get(id).cloned(),
            after: after.get(id).cloned(),
        })
        .collect()
}
