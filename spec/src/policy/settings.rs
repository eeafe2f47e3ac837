//! The policy, as clients send it and as the Raft log stores it.
//!
//! Do not rename the types within [`Policy`]: audit entries of earlier releases hash its `Debug` output.

use crate::dual::dual_struct;
use crate::images::check_image;
use crate::{
    FinancePolicy, HealthPolicy, IdlePolicy, InvalidValue, PriorityClass, PriorityClassView,
    RankDemand, RetryPolicy, RunPolicy, ScheduledPrice, ScheduledPriceView, ServingPolicy,
    SignOnPolicy, WHOLE_DEVICE_MILLI, WorkloadSpec, Zone, discounted_micro,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Default memory reserve per shared device. H100 drivers report up to 551 MiB as `reserved` (`nvidia-smi -q -d
/// MEMORY`), and each process's CUDA context takes about 3 MiB on each of the 132 multiprocessors. For two runs that is
/// 1,343 MiB, rounded up here. Smaller devices need less.
const DEFAULT_GPU_MEMORY_RESERVE_MIB: u64 = 1536;

dual_struct! {
    /// The rules of the platform: cost tags, limits, prices, preemption and serving. A change replaces the whole policy, so
    /// read it first.
    pub struct PolicyView = from(stored);

    /// Platform-wide rules and prices, as stored in the log.
    pub struct Policy = from_wire(wire, before: &Policy, find_zone: fn(&str) -> Result<Zone, InvalidValue>);

    shared {
        /// Policy version. An update must carry the current version, or it is rejected as a conflict.
        pub version: u64,
    }
    wire {
        /// Required cost tags, by key.
        pub required_tags: BTreeMap<String, TagRule> =
            stored.required_tags.clone().into_iter().map(|(key, allowed)| (key, TagRule { allowed })).collect(),
        /// Handling of runs that lack a required tag: `off` (accept), `warn` or `enforce` (reject).
        pub tag_mode: String = stored.tag_mode.as_str().to_owned(),
    }
    stored {
        /// Required cost tags, with the values allowed; an empty list allows any.
        pub required_tags: BTreeMap<String, Vec<String>> =
            wire.required_tags.into_iter().map(|(key, rule)| (key, rule.allowed)).collect(),
        /// Handling of runs that lack a required tag.
        pub tag_mode: TagMode = TagMode::from_wire(&wire.tag_mode)?,
    }
    shared {
        /// Maximum GPU memory per device for the runs of an ML model, in MiB, by model name or `prefix*`.
        pub gpu_memory_caps_mib: BTreeMap<String, u64>,
        /// Maximum total GPU memory for all runs of an ML model, in MiB, by model name or `prefix*`.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        pub gpu_memory_cap_sums_mib: BTreeMap<String, u64>,
    }
    wire {
        /// Memory of each shared GPU that is reserved for its driver, in MiB. Unchanged if omitted.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub gpu_memory_reserve_mib: Option<u64> = Some(stored.gpu_memory_reserve_mib),
    }
    stored {
        /// Memory reserved on each shared device for driver and per-process overhead. It is 0 in policies that predate
        /// the field, so that log replay gives the same state.
        #[serde(default)]
        pub gpu_memory_reserve_mib: u64 = wire.gpu_memory_reserve_mib.unwrap_or(before.gpu_memory_reserve_mib),
    }
    shared {
        /// Price of a GPU-hour by GPU model, in millionths of the currency. The keys `CPU-core` and `memory-GiB` hold
        /// the hourly prices of reserved CPUs and memory, which are otherwise free.
        pub gpu_hour_price_micro: BTreeMap<String, u64>,
        /// Price of a GPU-hour for all other GPU models, in millionths of the currency.
        pub default_gpu_hour_price_micro: u64,
    }
    wire {
        /// Future prices, earliest first.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        pub scheduled_prices: Vec<ScheduledPriceView> = stored.scheduled_prices.iter().map(Into::into).collect(),
    }
    stored {
        /// Future prices, sorted by effective time and GPU model.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        pub scheduled_prices: Vec<ScheduledPrice> =
            wire.scheduled_prices.into_iter().map(ScheduledPrice::from_wire).collect::<Result<_, _>>()?,
    }
    shared {
        /// Currency, as an ISO 4217 code.
        pub currency: String,
        /// Minimum time that a run executes before it can be preempted.
        #[serde(default = "Policy::default_minimum_run_ms")]
        pub minimum_run_ms: u64,
        /// Half-life of a tenant's past GPU usage in fair-share ordering. 0: only current usage counts.
        #[serde(default = "Policy::default_fair_share_half_life_ms")]
        pub fair_share_half_life_ms: u64,
        /// Time that the run at the head of the queue waits before the scheduler reserves devices for it.
        #[serde(default = "Policy::default_reservation_after_ms")]
        pub reservation_after_ms: u64,
    }
    wire {
        /// Retry delay after the first failure of a run. It doubles with each failure.
        #[serde(default = "default_retry_wait_ms")]
        pub retry_wait_ms: u64 = stored.retry.first_wait_ms,
        /// Maximum retry delay.
        #[serde(default = "default_max_retry_wait_ms")]
        pub retry_wait_longest_ms: u64 = stored.retry.longest_wait_ms,
        /// Average utilization, in percent, below which a GPU is considered idle.
        pub idle_below_percent: u32 = stored.idle.below_percent,
        /// Idle time after which the user of a run is warned. Absent: never.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub idle_warn_after_ms: Option<u64> = stored.idle.warn_after_ms,
        /// Idle time after which a run is stopped. Absent: never.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub idle_stop_after_ms: Option<u64> = stored.idle.stop_after_ms,
        /// Longest time for which a user can exempt a run from idle stops by giving a reason for its idle GPUs.
        pub longest_justification_ms: u64 = stored.idle.longest_justification_ms,
        /// Priority classes, by name. Unchanged if omitted.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub priority_classes: Option<BTreeMap<String, PriorityClassView>> =
            Some(stored.priority_classes.iter().map(|(name, class)| (name.clone(), class.into())).collect()),
        /// Defaults and limits of deployments. Unchanged if omitted.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub serving: Option<ServingPolicy> = Some(stored.serving.clone()),
        /// Response by fault name or `prefix*`: `ignore`, `notify`, `avoid`, `quarantine` or `cordon`. Unchanged if
        /// omitted.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub fault_responses: Option<BTreeMap<String, String>> = Some(stored.health.to_wire()),
        /// Default container image. If empty, runs without an image are host processes. Unchanged if omitted.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub default_image: Option<String> = stored.default_image.clone(),
        /// URL of the package index from which a Python package must be installed, by package name or `prefix*`.
        /// Unchanged if omitted.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub package_indexes: Option<BTreeMap<String, String>> = unless_default(&stored.package_indexes),
        /// SSO provider and group mapping, if configured. Only `PUT /v1/policy/sso` changes it; other requests must
        /// omit or repeat it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub sign_on: Option<SignOnPolicy> = None,
        /// Defaults of runs. Unchanged if omitted.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub runs: Option<RunPolicy> = unless_default(&stored.runs),
        /// Time zone of day and month boundaries for costs, budgets and prices, such as `Europe/Berlin`. UTC if absent
        /// in a response. Unchanged if omitted in a request.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub time_zone: Option<String> = unless_default(&stored.time_zone.name),
        /// Discounts, cost centres and shared cost. Unchanged if omitted.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub finance: Option<FinancePolicy> = unless_default(&stored.finance),
    }
    stored {
        /// Back-off between attempts of a failed run.
        #[serde(default)]
        pub retry: RetryPolicy = RetryPolicy {
            first_wait_ms: wire.retry_wait_ms,
            longest_wait_ms: wire.retry_wait_longest_ms,
        },
        /// Priority classes by name. If empty, all priorities are unrestricted.
        #[serde(default = "PriorityClass::standard")]
        pub priority_classes: BTreeMap<String, PriorityClass> = match wire.priority_classes {
            Some(classes) => classes
                .into_iter()
                .map(|(name, class)| PriorityClass::from_wire(class).map(|class| (name, class)))
                .collect::<Result<_, _>>()?,
            None => before.priority_classes.clone(),
        },
        /// Handling of runs with idle GPUs.
        #[serde(default)]
        pub idle: IdlePolicy = IdlePolicy {
            below_percent: wire.idle_below_percent,
            warn_after_ms: wire.idle_warn_after_ms,
            stop_after_ms: wire.idle_stop_after_ms,
            longest_justification_ms: wire.longest_justification_ms,
        },
        /// Defaults and limits of deployments.
        #[serde(default)]
        pub serving: ServingPolicy = match wire.serving {
            Some(serving) => serving.replacing(&before.serving)?,
            None => before.serving.clone(),
        },
        /// Responses to device and node faults.
        #[serde(default)]
        pub health: HealthPolicy = match wire.fault_responses {
            Some(responses) => HealthPolicy::from_wire(responses, &before.health)?,
            None => before.health.clone(),
        },
        /// Default container image. If `None`, runs without an image are host processes. Replicas use the images in
        /// `serving` instead.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub default_image: Option<String> = match wire.default_image {
            Some(image) if image.is_empty() => None,
            Some(image) => check_image(&image).and(Ok(Some(image)))?,
            None => before.default_image.clone(),
        },
        /// URL of the package index from which a Python package must be installed, by package name or `prefix*`.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        pub package_indexes: BTreeMap<String, String> =
            wire.package_indexes.unwrap_or_else(|| before.package_indexes.clone()),
        /// Defaults for runs.
        #[serde(default, skip_serializing_if = "RunPolicy::is_default")]
        pub runs: RunPolicy = wire.runs.unwrap_or_else(|| before.runs.clone()),
        /// Time zone of days and months, for costs, budgets and prices.
        #[serde(default, skip_serializing_if = "Zone::is_utc")]
        pub time_zone: Zone = match wire.time_zone {
            Some(name) => find_zone(&name)?,
            None => before.time_zone.clone(),
        },
        /// Discounts, cost centres and shared cost.
        #[serde(default, skip_serializing_if = "FinancePolicy::is_default")]
        pub finance: FinancePolicy = wire.finance.unwrap_or_else(|| before.finance.clone()),
    }
}

/// Returns `None` for a default value, so that it is omitted: older clients reject fields that they do not know.
fn unless_default<T: Clone + Default + PartialEq>(setting: &T) -> Option<T> {
    (*setting != T::default()).then(|| setting.clone())
}

fn default_retry_wait_ms() -> u64 {
    RetryPolicy::default().first_wait_ms
}

fn default_max_retry_wait_ms() -> u64 {
    RetryPolicy::default().longest_wait_ms
}

/// Rule for the values of a required cost tag.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TagRule {
    /// Allowed values. Empty: any value.
    #[serde(default)]
    pub allowed: Vec<String>,
}

/// Handling of runs that lack a required cost tag.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TagMode {
    /// Accept the run.
    Off,
    /// Accept the run with a warning.
    Warn,
    /// Reject the run.
    Enforce,
}

impl TagMode {
    fn as_str(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Warn => "warn",
            Self::Enforce => "enforce",
        }
    }

    fn from_wire(text: &str) -> Result<Self, InvalidValue> {
        let mut modes = [Self::Off, Self::Warn, Self::Enforce].into_iter();
        modes.find(|mode| mode.as_str() == text).ok_or_else(|| {
            InvalidValue::new(format!("unknown tag mode {text:?}")).allowed("off, warn, enforce")
        })
    }
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            version: 1,
            required_tags: BTreeMap::from([("team".to_owned(), Vec::new())]),
            tag_mode: TagMode::Enforce,
            gpu_memory_caps_mib: BTreeMap::new(),
            gpu_memory_cap_sums_mib: BTreeMap::new(),
            gpu_memory_reserve_mib: DEFAULT_GPU_MEMORY_RESERVE_MIB,
            // On-demand cloud list prices, so that cost reports are plausible until real prices are set.
            gpu_hour_price_micro: BTreeMap::from([
                ("A100-80G".to_owned(), 2_500_000),
                ("A100-40G".to_owned(), 1_800_000),
                ("H100-80G".to_owned(), 4_000_000),
                ("H200-141G".to_owned(), 5_000_000),
                ("L4-24G".to_owned(), 700_000),
                ("T4-16G".to_owned(), 400_000),
                ("V100-16G".to_owned(), 900_000),
            ]),
            default_gpu_hour_price_micro: 1_000_000,
            scheduled_prices: Vec::new(),
            currency: "USD".to_owned(),
            minimum_run_ms: Self::default_minimum_run_ms(),
            fair_share_half_life_ms: Self::default_fair_share_half_life_ms(),
            reservation_after_ms: Self::default_reservation_after_ms(),
            retry: RetryPolicy::default(),
            priority_classes: PriorityClass::standard(),
            idle: IdlePolicy::default(),
            serving: ServingPolicy::default(),
            health: HealthPolicy::default(),
            default_image: None,
            package_indexes: BTreeMap::new(),
            runs: RunPolicy::default(),
            time_zone: Zone::default(),
            finance: FinancePolicy::default(),
        }
    }
}

impl Policy {
    /// 30 seconds let a run load a model and save progress before preemption, yet tenants reclaim their quota quickly.
    fn default_minimum_run_ms() -> u64 {
        30_000
    }

    /// GPUs are reserved for a waiting large run after five minutes. Until then, short runs can use them.
    fn default_reservation_after_ms() -> u64 {
        300_000
    }

    /// With a one-day half-life, yesterday's usage matters and last week's is negligible.
    fn default_fair_share_half_life_ms() -> u64 {
        24 * 3_600 * 1000
    }

    pub fn price_per_gpu_hour_micro(&self, device_model: &str) -> u64 {
        self.gpu_hour_price_micro
            .get(device_model)
            .copied()
            .unwrap_or(self.default_gpu_hour_price_micro)
    }

    /// Returns the resources that each rank of an admitted run needs. Applies the current GPU memory caps and driver
    /// reserve, so that the caps hold even if a device joined or a cap was lowered after admission (invariant I13).
    pub fn demand(&self, spec: &WorkloadSpec) -> RankDemand {
        let demand = spec.demand();
        let is_shared = demand.share_milli < WHOLE_DEVICE_MILLI;
        RankDemand {
            gpu_memory_reserve_mib: if is_shared {
                self.gpu_memory_reserve_mib
            } else {
                0
            },
            gpu_memory_ceiling_mib: self
                .lowest_gpu_memory_cap(spec)
                .filter(|_| !spec.is_replacement())
                .map(|(cap_mib, _)| cap_mib),
            ..demand
        }
    }

    /// Returns the lowest per-device cap, in MiB, of a run's own and attached ML models, and the model that has it.
    pub fn lowest_gpu_memory_cap<'a>(&self, spec: &'a WorkloadSpec) -> Option<(u64, &'a str)> {
        let models = spec.model.iter().chain(&spec.accounting.attached_models);
        models
            .filter_map(|model| Some((self.gpu_memory_cap_mib(model)?, model.as_str())))
            .min()
    }

    /// Returns an ML model's per-device GPU memory cap: the entry with its name, else the longest `prefix*` match.
    pub fn gpu_memory_cap_mib(&self, model: &str) -> Option<u64> {
        self.gpu_memory_caps_mib.get(model).copied().or_else(|| {
            self.gpu_memory_caps_mib
                .iter()
                .filter_map(|(pattern, cap)| Some((pattern.strip_suffix('*')?, cap)))
                .filter(|(prefix, _)| model.starts_with(prefix))
                .max_by_key(|(prefix, _)| prefix.len())
                .map(|(_, cap)| *cap)
        })
    }

    /// Returns the discounted hourly price of a GPU model.
    pub fn charged_price_micro(&self, device_model: &str, discount_percent: u32) -> u64 {
        discounted_micro(
            self.price_per_gpu_hour_micro(device_model),
            discount_percent,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_cap_uses_longest_matching_pattern() {
        let policy = Policy {
            gpu_memory_caps_mib: BTreeMap::from([
                ("bert*".to_owned(), 20_000),
                ("bert-large*".to_owned(), 40_000),
                ("bert-tiny".to_owned(), 1_000),
            ]),
            ..Policy::default()
        };
        assert_eq!(policy.gpu_memory_cap_mib("bert-base"), Some(20_000));
        assert_eq!(policy.gpu_memory_cap_mib("bert-large-2"), Some(40_000));
        assert_eq!(policy.gpu_memory_cap_mib("bert-tiny"), Some(1_000));
        assert_eq!(policy.gpu_memory_cap_mib("gpt"), None);
    }

    #[test]
    fn unset_default_image_is_not_serialized() {
        let has_field = |stored: &[u8]| {
            let name = b"default_image";
            stored.windows(name.len()).any(|part| part == name)
        };
        let mut policy = Policy::default();
        for image in [None, Some("python:3.12".to_owned())] {
            policy.default_image = image;
            let stored = rmp_serde::to_vec_named(&policy).unwrap();
            assert_eq!(has_field(&stored), policy.default_image.is_some());
            assert_eq!(rmp_serde::from_slice::<Policy>(&stored).unwrap(), policy);
        }
    }
}
