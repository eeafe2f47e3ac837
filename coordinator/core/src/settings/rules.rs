//! Validates and sets pools and the policy.

use super::commands::SetPool;
use crate::idle::check_idle_policy;
use crate::state::{ApplyResult, Event, State};
use coordinator_admission::finance_policy;
use coordinator_admission::runs::{self, priorities, unknown_pool};
use coordinator_admission::{Rejection, RejectionKind, ensure, releases};
use platform_spec::{Policy, Pool, PoolName, ScheduledPrice, is_name};
use std::collections::BTreeMap;

const MAX_DESCRIPTION_BYTES: usize = 500;
/// Longest time for which the policy may protect a run from preemption, so that borrowed GPUs can be reclaimed.
const MAX_MINIMUM_RUN_MS: u64 = 24 * 3_600 * 1000;
const MAX_RESERVATION_AFTER_MS: u64 = 30 * 24 * 3_600 * 1000;
const MAX_HALF_LIFE_MS: u64 = 365 * 24 * 3_600 * 1000;
const MIN_HALF_LIFE_MS: u64 = 60 * 1000;
const MAX_RETRY_WAIT_MS: u64 = 24 * 3_600 * 1000;
/// Device memory assumed until a device has joined. The largest current GPUs have 288 GB.
const MAX_DEVICE_MIB: u64 = 288 * 1024;

const MAX_AGE_BOUND_MS: u64 = 365 * 24 * 3_600 * 1000;
const MIN_AGE_BOUND_MS: u64 = 1000;

impl State {
    pub(crate) fn set_pool(&mut self, change: &SetPool) -> ApplyResult {
        let name = &change.pool;
        let exists = self.pools.contains_key(name);
        match change.must_exist {
            Some(true) if !exists => return Err(unknown_pool(name.as_str(), &self.pools)),
            Some(false) if exists => {
                return Err(Rejection::new(
                    RejectionKind::Conflict,
                    format!("pool {name} already exists"),
                )
                .hint(format!("change it with: platform pools set {name}")));
            }
            _ => {}
        }
        if let Some(text) = &change.description
            && (text.len() > MAX_DESCRIPTION_BYTES || text.chars().any(char::is_control))
        {
            return Err(Rejection::invalid(
                "the description is too long or contains control characters",
            )
            .allowed(format!("up to {MAX_DESCRIPTION_BYTES} bytes of text")));
        }
        if let Some(bound_ms) = change.age_bound_ms
            && !(MIN_AGE_BOUND_MS..=MAX_AGE_BOUND_MS).contains(&bound_ms)
        {
            return Err(Rejection::invalid(format!(
                "an age bound of {} s is out of range",
                bound_ms / 1000
            ))
            .allowed("1 s to 365 d")
            .hint("to schedule runs in submission order, use: --order fifo"));
        }
        let pool = self
            .pools
            .entry(name.clone())
            .or_insert_with(|| Pool::new(name.clone()));
        if let Some(text) = &change.description {
            pool.description.clone_from(text);
        }
        let before = (pool.order, pool.age_bound_ms);
        pool.order = change.order.unwrap_or(pool.order);
        pool.age_bound_ms = change.age_bound_ms.unwrap_or(pool.age_bound_ms);
        if before != (pool.order, pool.age_bound_ms) {
            self.reorder_pool(name);
        }
        Ok(vec![Event::SettingsChanged])
    }

    pub(super) fn set_max_time_limit(
        &mut self,
        name: &PoolName,
        max_ms: Option<u64>,
    ) -> ApplyResult {
        ensure(max_ms != Some(0), || {
            Rejection::invalid("a maximum time limit of 0 would end every run before it starts")
                .allowed("more than 0, or no maximum")
        })?;
        let Some(pool) = self.pools.get_mut(name) else {
            return Err(unknown_pool(name.as_str(), &self.pools));
        };

        pool.max_time_limit_ms = max_ms;
        Ok(vec![Event::SettingsChanged])
    }

    pub(super) fn set_policy(&mut self, policy: &Policy) -> ApplyResult {
        let scheduled_prices = self.check_policy(policy)?;
        self.change_half_life(policy.fair_share_half_life_ms);
        let zone_changed = self.policy.time_zone != policy.time_zone;
        self.policy = Policy {
            version: self.policy.version + 1,
            scheduled_prices,
            ..policy.clone()
        };
        self.reprice_live_grants(self.time_us);
        if zone_changed {
            self.recount_budgets(|_| true);
        }
        self.recount_memory();
        Ok(vec![Event::SettingsChanged])
    }

    /// Validates a new policy and returns its scheduled prices, sorted. Also used for dry runs.
    pub fn check_policy(&self, policy: &Policy) -> Result<Vec<ScheduledPrice>, Rejection> {
        if policy.version != self.policy.version {
            return Err(Rejection::new(
                RejectionKind::Conflict,
                format!(
                    "the change is based on policy version {}, but the current version is {}",
                    policy.version, self.policy.version
                ),
            )
            .hint("see the current policy with: platform policy show"));
        }
        for key in policy.required_tags.keys() {
            ensure(is_name(key), || {
                Rejection::invalid(format!("invalid tag key {key:?}")).allowed(
                    "1 to 63 lower-case letters, digits, '-', '_' or '.', beginning with a letter or digit",
                )
            })?;
        }
        let is_pattern = |pattern: &str| {
            let stem = pattern.strip_suffix('*').unwrap_or(pattern);
            pattern == "*" || is_name(stem)
        };
        for (caps, suffix) in [
            (&policy.gpu_memory_caps_mib, ""),
            (&policy.gpu_memory_cap_sums_mib, " in total"),
        ] {
            for (pattern, cap) in caps {
                ensure(is_pattern(pattern) && *cap > 0, || {
                    let message = format!("invalid GPU memory cap {pattern}={cap} MiB{suffix}");
                    Rejection::invalid(message)
                        .allowed("a model name or prefix*, and more than 0 MiB")
                })?;
            }
        }
        for pattern in policy.health.responses.keys() {
            ensure(is_pattern(pattern), || {
                Rejection::invalid(format!("invalid fault pattern {pattern:?}"))
                    .allowed("a fault name from platform nodes show, or prefix*")
            })?;
        }
        self.check_gpu_memory_reserve(policy.gpu_memory_reserve_mib)?;
        let currency = &policy.currency;
        let is_code = currency.len() == 3 && currency.bytes().all(|byte| byte.is_ascii_uppercase());
        ensure(is_code, || {
            Rejection::invalid(format!("invalid currency {currency:?}"))
                .allowed("three capital letters, as in EUR")
        })?;
        ensure(policy.minimum_run_ms <= MAX_MINIMUM_RUN_MS, || {
            let seconds = policy.minimum_run_ms / 1000;
            let message =
                format!("a minimum run time of {seconds} s before preemption is out of range");
            Rejection::invalid(message).allowed("0 s to 24 h")
        })?;
        ensure(
            policy.reservation_after_ms <= MAX_RESERVATION_AFTER_MS,
            || {
                let seconds = policy.reservation_after_ms / 1000;
                let message = format!("a reservation delay of {seconds} s is out of range");
                Rejection::invalid(message).allowed("0 s to 30 d")
            },
        )?;
        let half_life_ms = policy.fair_share_half_life_ms;
        let half_lives_ms = MIN_HALF_LIFE_MS..=MAX_HALF_LIFE_MS;
        ensure(
            half_life_ms == 0 || half_lives_ms.contains(&half_life_ms),
            || {
                let message =
                    format!("a fair-share half-life of {half_life_ms} ms is out of range");
                Rejection::invalid(message)
                    .allowed("1 min to 365 d, or 0 to count only current usage")
            },
        )?;
        let scheduled_prices = self.check_scheduled_prices(policy)?;
        let retry = &policy.retry;
        let waits_ms = retry.first_wait_ms..=MAX_RETRY_WAIT_MS;
        ensure(waits_ms.contains(&retry.longest_wait_ms), || {
            Rejection::invalid(format!(
                "retry backoff is out of range: initial {} ms, maximum {} ms",
                retry.first_wait_ms, retry.longest_wait_ms
            ))
            .allowed("0 s to 24 h, with the maximum no less than the initial delay")
        })?;
        check_idle_policy(&policy.idle)?;
        priorities::check_classes(policy, &self.tenants)?;
        finance_policy::check(policy, &self.tenants)?;
        releases::check_policy(&policy.serving)?;
        self.check_access(policy.serving.access.as_ref())?;
        if let Some(image) = &policy.default_image {
            runs::check_image(image)?;
        }
        let mut indexes = policy.package_indexes.iter();
        indexes.try_for_each(|(packages, url)| runs::check_package_index(packages, url))?;
        let runs = policy.runs.check();
        runs.map_err(|(message, allowed)| Rejection::invalid(message).allowed(allowed))?;
        Ok(scheduled_prices)
    }

    /// Checks that the memory reserved per shared GPU is unchanged, or at most half of the smallest GPU's memory.
    fn check_gpu_memory_reserve(&self, reserve_mib: u64) -> Result<(), Rejection> {
        let node_types = self.node_types().values().flat_map(BTreeMap::keys);
        let smallest_mib = node_types
            .flat_map(|node_type| &node_type.devices)
            .map(|device| device.memory_mib)
            .filter(|memory_mib| *memory_mib > 0)
            .min()
            .unwrap_or(MAX_DEVICE_MIB);
        let max_mib = smallest_mib / 2;
        if reserve_mib == self.policy.gpu_memory_reserve_mib || reserve_mib <= max_mib {
            return Ok(());
        }
        Err(Rejection::invalid(format!(
            "a memory reserve of {reserve_mib} MiB per shared GPU is out of range"
        ))
        .allowed(format!(
            "0 to {max_mib}M, half of the smallest GPU's memory"
        )))
    }
}
