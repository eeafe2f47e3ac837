//! Converts the policy between its HTTP and stored forms.

use super::{health, priorities};
use crate::server::{ApiError, params};
use crate::serving::convert;
use coordinator_admission::policy::{IdlePolicy, Policy, RetryPolicy, ScheduledPrice, TagMode};
use platform_proto::http::{PolicyView, ScheduledPriceView, SignOnPolicy, TagRule};

/// The policy as clients read it.
pub fn policy_view(policy: &Policy, sign_on: Option<SignOnPolicy>) -> PolicyView {
    PolicyView {
        sign_on,
        version: policy.version,
        required_tags: policy
            .required_tags
            .iter()
            .map(|(key, allowed)| {
                (
                    key.clone(),
                    TagRule {
                        allowed: allowed.clone(),
                    },
                )
            })
            .collect(),
        tag_mode: match policy.tag_mode {
            TagMode::Off => "off",
            TagMode::Warn => "warn",
            TagMode::Enforce => "enforce",
        }
        .to_owned(),
        gpu_memory_caps_mib: policy.gpu_memory_caps_mib.clone(),
        gpu_memory_cap_sums_mib: policy.gpu_memory_cap_sums_mib.clone(),
        gpu_memory_reserve_mib: Some(policy.gpu_memory_reserve_mib),
        gpu_hour_price_micro: policy.gpu_hour_price_micro.clone(),
        default_gpu_hour_price_micro: policy.default_gpu_hour_price_micro,
        scheduled_prices: policy
            .scheduled_prices
            .iter()
            .map(|price| ScheduledPriceView {
                from_us: price.from_us,
                gpu_model: price.gpu_model.clone(),
                price_micro: price.price_per_gpu_hour_micro,
            })
            .collect(),
        currency: policy.currency.clone(),
        minimum_run_ms: policy.minimum_run_ms,
        fair_share_half_life_ms: policy.fair_share_half_life_ms,
        reservation_after_ms: policy.reservation_after_ms,
        retry_wait_ms: policy.retry.first_wait_ms,
        retry_wait_longest_ms: policy.retry.longest_wait_ms,
        priority_classes: Some(priorities::classes_view(&policy.priority_classes)),
        idle_below_percent: policy.idle.below_percent,
        idle_warn_after_ms: policy.idle.warn_after_ms,
        idle_stop_after_ms: policy.idle.stop_after_ms,
        longest_justification_ms: policy.idle.longest_justification_ms,
        serving: Some(policy.serving.clone()),
        fault_responses: Some(health::responses_view(&policy.health)),
        default_image: policy.default_image.clone(),
        // Clients of earlier releases refuse what they do not know.
        package_indexes: Some(policy.package_indexes.clone()).filter(|bound| !bound.is_empty()),
        runs: Some(policy.runs.clone()).filter(|runs| !runs.is_default()),
        time_zone: Some(policy.time_zone.name.clone()).filter(|name| !name.is_empty()),
        finance: Some(policy.finance.clone()).filter(|finance| !finance.is_default()),
    }
}

/// A policy that a client sent; what an older client does not know of stays as it was before.
pub fn policy_from_http(view: PolicyView, before: &Policy) -> Result<Policy, ApiError> {
    let tag_mode = match view.tag_mode.as_str() {
        "off" => TagMode::Off,
        "warn" => TagMode::Warn,
        "enforce" => TagMode::Enforce,
        other => {
            return Err(
                ApiError::invalid(format!("tag mode {other:?} is not known"))
                    .allowed("off, warn, enforce"),
            );
        }
    };
    Ok(Policy {
        version: view.version,
        required_tags: view
            .required_tags
            .into_iter()
            .map(|(key, rule)| (key, rule.allowed))
            .collect(),
        tag_mode,
        gpu_memory_caps_mib: view.gpu_memory_caps_mib,
        gpu_memory_cap_sums_mib: view.gpu_memory_cap_sums_mib,
        gpu_memory_reserve_mib: view
            .gpu_memory_reserve_mib
            .unwrap_or(before.gpu_memory_reserve_mib),
        gpu_hour_price_micro: view.gpu_hour_price_micro,
        default_gpu_hour_price_micro: view.default_gpu_hour_price_micro,
        scheduled_prices: view
            .scheduled_prices
            .into_iter()
            .map(|price| ScheduledPrice {
                from_us: price.from_us,
                gpu_model: price.gpu_model,
                price_per_gpu_hour_micro: price.price_micro,
            })
            .collect(),
        currency: view.currency,
        minimum_run_ms: view.minimum_run_ms,
        fair_share_half_life_ms: view.fair_share_half_life_ms,
        reservation_after_ms: view.reservation_after_ms,
        retry: RetryPolicy {
            first_wait_ms: view.retry_wait_ms,
            longest_wait_ms: view.retry_wait_longest_ms,
        },
        priority_classes: match view.priority_classes {
            Some(classes) => priorities::classes_from_http(classes)?,
            None => before.priority_classes.clone(),
        },
        idle: IdlePolicy {
            below_percent: view.idle_below_percent,
            warn_after_ms: view.idle_warn_after_ms,
            stop_after_ms: view.idle_stop_after_ms,
            longest_justification_ms: view.longest_justification_ms,
        },
        serving: view
            .serving
            .map_or_else(|| Ok(before.serving.clone()), convert::checked_serving)?,
        health: view.fault_responses.map_or_else(
            || Ok(before.health.clone()),
            |responses| health::policy_from_http(responses, &before.health),
        )?,
        default_image: match view.default_image {
            Some(image) if image.is_empty() => None,
            Some(image) => {
                params::check_image(&image)?;
                Some(image)
            }
            None => before.default_image.clone(),
        },
        package_indexes: view
            .package_indexes
            .unwrap_or_else(|| before.package_indexes.clone()),
        runs: view.runs.unwrap_or_else(|| before.runs.clone()),
        time_zone: match view.time_zone {
            Some(name) => coordinator_services::time_zone::look_up(&name)?,
            None => before.time_zone.clone(),
        },
        finance: view.finance.unwrap_or_else(|| before.finance.clone()),
    })
}
