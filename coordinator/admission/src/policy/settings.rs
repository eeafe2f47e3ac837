//! The platform-wide policy: cost tags, caps, prices and preemption.

use super::health::HealthPolicy;
use super::idle::IdlePolicy;
use super::priorities::PriorityClass;
use super::retries::RetryPolicy;
use crate::workload::{MemberDemand, WorkloadSpec};
use platform_spec::{FinancePolicy, RunPolicy, ServingPolicy, WHOLE_DEVICE_MILLI, Zone};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// What a new platform keeps of each shared device's memory. Drivers of an H100 report up to 551 MiB as
/// `reserved` (`nvidia-smi -q -d MEMORY`), and each process has a CUDA context of about 3 MiB for each of
/// its 132 multiprocessors: with two runs on it that is 1,343 MiB, here rounded up. Smaller devices take less.
const FIRST_GPU_MEMORY_RESERVE_MIB: u64 = 1536;

/// What the platform requires of every run, and what a GPU-hour costs.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Policy {
    /// Grows with each change.
    pub version: u64,
    /// Required cost tags, with the values allowed; an empty list allows any.
    pub required_tags: BTreeMap<String, Vec<String>>,
    /// What happens without them.
    pub tag_mode: TagMode,
    /// Model name, or `prefix*`, to the most memory a device may give it, MiB.
    pub gpu_memory_caps_mib: BTreeMap<String, u64>,
    /// Model name, or `prefix*`, to the most memory that all its live runs may hold together, MiB.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub gpu_memory_cap_sums_mib: BTreeMap<String, u64>,
    /// Memory of each device that is given to nobody where runs share it: its driver takes some, and more
    /// for each process. A policy stored before there was one has none, so that its log gives what it gave.
    #[serde(default)]
    pub gpu_memory_reserve_mib: u64,
    /// Price for each GPU-hour by device model, in millionths of the currency.
    pub gpu_hour_price_micro: BTreeMap<String, u64>,
    /// For device models without a line.
    pub default_gpu_hour_price_micro: u64,
    /// Prices to come, by moment and model: each replaces its model's when its moment comes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub scheduled_prices: Vec<ScheduledPrice>,
    /// ISO 4217 code.
    pub currency: String,
    /// How long an attempt is left alone before it may be stopped for another run.
    #[serde(default = "Policy::default_minimum_run_ms")]
    pub minimum_run_ms: u64,
    /// After how long what a tenant held counts half as much in its turns; 0: only what it holds now
    /// counts.
    #[serde(default = "Policy::default_fair_share_half_life_ms")]
    pub fair_share_half_life_ms: u64,
    /// How long a run may find no room in its turn before devices are kept for it.
    #[serde(default = "Policy::default_reservation_after_ms")]
    pub reservation_after_ms: u64,
    /// How long a run waits after a failure before it is tried again.
    #[serde(default)]
    pub retry: RetryPolicy,
    /// Names of priorities, and who may use each; with none, every priority is everybody's.
    #[serde(default = "PriorityClass::standard")]
    pub priority_classes: BTreeMap<String, PriorityClass>,
    /// What happens to a run whose devices idle.
    #[serde(default)]
    pub idle: IdlePolicy,
    /// What deployments are made with, and what bounds them.
    #[serde(default)]
    pub serving: ServingPolicy,
    /// What is done about devices and nodes that are not fit.
    #[serde(default)]
    pub health: HealthPolicy,
    /// Container image of runs that name none; absent: they are processes of their nodes. What serves a model has its
    /// own by `serving`, or none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default_image: Option<String>,
    /// Name of a Python package, or `prefix*`, to the URL of the index from which alone runs install it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub package_indexes: BTreeMap<String, String>,
    /// What runs are given that do not ask for it themselves.
    #[serde(default, skip_serializing_if = "RunPolicy::is_default")]
    pub runs: RunPolicy,
    /// Time zone of days and months, for costs, budgets and prices.
    #[serde(default, skip_serializing_if = "Zone::is_utc")]
    pub time_zone: Zone,
    /// Discounts, cost centres and shared cost.
    #[serde(default, skip_serializing_if = "FinancePolicy::is_default")]
    pub finance: FinancePolicy,
}

/// What a missing cost tag does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TagMode {
    /// Nothing.
    Off,
    /// A warning on the submit.
    Warn,
    /// A refusal.
    Enforce,
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            version: 1,
            required_tags: BTreeMap::from([("team".to_owned(), Vec::new())]),
            tag_mode: TagMode::Enforce,
            gpu_memory_caps_mib: BTreeMap::new(),
            gpu_memory_cap_sums_mib: BTreeMap::new(),
            gpu_memory_reserve_mib: FIRST_GPU_MEMORY_RESERVE_MIB,
            // List prices of on-demand cloud GPUs, so that a first cost report has an order of
            // magnitude that finance recognises; every platform sets its own.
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
    /// Half of the minute within which an owner has its quota back: long enough to load a model and
    /// save something, short enough to keep the promise.
    fn default_minimum_run_ms() -> u64 {
        30_000
    }

    /// Five minutes: what is short passes without harm, and nobody large waits for longer than that
    /// beyond what runs before it.
    fn default_reservation_after_ms() -> u64 {
        300_000
    }

    /// A day: whoever used much yesterday goes second today, and is forgiven within the week.
    fn default_fair_share_half_life_ms() -> u64 {
        24 * 3_600 * 1000
    }

    /// List price for each GPU-hour of a device model.
    pub fn price_per_gpu_hour_micro(&self, device_model: &str) -> u64 {
        self.gpu_hour_price_micro
            .get(device_model)
            .copied()
            .unwrap_or(self.default_gpu_hour_price_micro)
    }

    /// The demand of each member of a resolved spec, under the caps and the reserve in force now: a
    /// device that joined, or a cap that was lowered, after the run was admitted gives it no more (I13).
    pub fn demand(&self, spec: &WorkloadSpec) -> MemberDemand {
        let demand = spec.demand();
        let is_shared = demand.share_milli < WHOLE_DEVICE_MILLI;
        MemberDemand {
            gpu_memory_reserve_mib: if is_shared {
                self.gpu_memory_reserve_mib
            } else {
                0
            },
            gpu_memory_ceiling_mib: spec
                .model
                .as_ref()
                .and_then(|model| self.gpu_memory_cap_mib(model)),
            ..demand
        }
    }

    /// The most device memory a model may be given: its own line, else the longest `prefix*`.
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
}

/// A price that comes into effect.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ScheduledPrice {
    /// When, in microseconds since 1970.
    pub from_us: u64,
    /// Of which device model.
    pub gpu_model: String,
    /// For each GPU-hour, in millionths of the currency.
    pub price_per_gpu_hour_micro: u64,
}

#[cfg(test)]
mod tests {
    use super::super::role::Role;
    use super::*;

    #[test]
    fn the_longest_pattern_caps_a_model() {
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
    fn a_policy_without_a_default_image_is_stored_as_it_was_before_there_was_one() {
        let is_named = |stored: &[u8]| {
            let name = b"default_image";
            stored.windows(name.len()).any(|part| part == name)
        };
        let mut policy = Policy::default();
        for image in [None, Some("python:3.12".to_owned())] {
            policy.default_image = image;
            let stored = rmp_serde::to_vec_named(&policy).unwrap();
            assert_eq!(is_named(&stored), policy.default_image.is_some());
            assert_eq!(rmp_serde::from_slice::<Policy>(&stored).unwrap(), policy);
        }
    }

    #[test]
    fn roles_include_the_ones_below_and_agents_stand_apart() {
        assert!(Role::PlatformAdmin.includes(Role::Viewer));
        assert!(Role::Member.includes(Role::Member));
        assert!(!Role::Viewer.includes(Role::Member));
        assert!(!Role::PlatformAdmin.includes(Role::Agent));
        assert!(!Role::Agent.includes(Role::Viewer));
        assert!(Role::Agent.includes(Role::Agent));
        assert!(!Role::Gateway.includes(Role::Agent));
        assert!(!Role::Gateway.includes(Role::Viewer));
        assert!(!Role::PlatformAdmin.includes(Role::Gateway));
    }
}
