//! Commands that set a pool or the policy.

use crate::audit::{Record, changes};
use crate::state::{ApplyResult, CommandHandler, Event, State};
use platform_spec::{
    DEFAULT_IMAGE_LEVEL, HEALTH_LEVEL, HealthPolicy, PACKAGE_INDEXES_LEVEL, PEOPLE_LEVEL,
    PRODUCTION_LEVEL, Policy, PoolName, PoolOrder, QUOTAS_LEVEL,
};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SetPool {
    pub pool: PoolName,
    pub description: Option<String>,
    /// Order of a tenant's queued runs within one priority. `None` leaves it unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub order: Option<PoolOrder>,
    /// Wait time after which a run goes to the front of its priority, overriding `order`. `None` leaves it unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub age_bound_ms: Option<u64>,
    /// `Some(true)` requires that the pool already exists, and `Some(false)` that it does not.
    pub must_exist: Option<bool>,
}

impl CommandHandler for SetPool {
    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.set_pool(self)
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.pool.to_string()
    }

    fn record(&self, _state: &State) -> Record {
        Record::default()
            .with("description", &self.description)
            .with("order", &self.order)
            .with("age_bound_ms", &self.age_bound_ms)
    }
}

/// Sets or removes the maximum time limit of a pool. Submitted runs keep their limits.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SetMaxTimeLimit {
    pub pool: PoolName,
    pub max_time_limit_ms: Option<u64>,
}

impl CommandHandler for SetMaxTimeLimit {
    fn feature_level(&self) -> u32 {
        QUOTAS_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.set_max_time_limit(&self.pool, self.max_time_limit_ms)
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.pool.to_string()
    }

    fn record(&self, state: &State) -> Record {
        let previous_ms = state
            .pools
            .get(&self.pool)
            .and_then(|pool| pool.max_time_limit_ms);
        Record::default()
            .with("max_time_limit_ms", &self.max_time_limit_ms)
            .with("previous_ms", &previous_ms)
    }
}

/// Replaces the policy. The `version` field must match the current version.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SetPolicy {
    pub policy: Box<Policy>,
}

impl CommandHandler for SetPolicy {
    fn feature_level(&self) -> u32 {
        let level = if self.policy.serving.access.is_some() {
            PRODUCTION_LEVEL
        } else if !self.policy.time_zone.is_utc() || !self.policy.finance.is_default() {
            PEOPLE_LEVEL
        } else if !self.policy.package_indexes.is_empty() {
            PACKAGE_INDEXES_LEVEL
        } else if self.policy.default_image.is_some() {
            DEFAULT_IMAGE_LEVEL
        } else if self.policy.health != HealthPolicy::default() {
            HEALTH_LEVEL
        } else {
            1
        };
        level.max(self.policy.runs.feature_level())
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.set_policy(&self.policy)
    }

    fn subject(&self, _events: &[Event]) -> String {
        "policy".to_owned()
    }

    fn record(&self, state: &State) -> Record {
        // A time zone has hundreds of UTC offsets, so audit only the zone's name and the number of offsets.
        let [before, after] = [state.policy(), &*self.policy].map(|policy| {
            let mut policy = policy.clone();
            let offsets = std::mem::take(&mut policy.time_zone.offsets);
            (policy, offsets)
        });
        let offsets = (before.1 != after.1).then_some(after.1.len());
        changes(&before.0, &after.0).with("time_zone_offsets", &offsets)
    }
}
