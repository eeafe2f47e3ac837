//! The keys of the policy.
//!
//! Structs are destructured without `..`, so that a new field does not compile until it has a key.

use super::values::{
    ACCESS, BYTES, COUNT, DURATION, DURATION_OR_OFF, FLAG, INTEGER, MEMORY, MILLI, MONEY, RATIO,
    RESPONSE, ROLE, SHARED_COST, TAG_MODE, TENANT, TEXT, TIME, ZONE,
};
use super::visitor::{Visited, Visitor};
use coordinator_core::declared::PolicySettings;
use platform_spec::{
    DeploymentAccess, FinancePolicy, HealthPolicy, IdlePolicy, Policy, PriorityClass,
    RetentionPolicy, RetryPolicy, RunPolicy, ScheduledPrice, ServingPolicy,
};
use std::collections::BTreeMap;

pub fn policy(table: &mut impl Visitor, settings: &mut PolicySettings) -> Visited {
    let PolicySettings { policy, retention } = settings;
    let Policy {
        version: _,
        required_tags,
        tag_mode,
        gpu_memory_caps_mib,
        gpu_memory_cap_sums_mib,
        gpu_memory_reserve_mib,
        gpu_hour_price_micro,
        default_gpu_hour_price_micro,
        scheduled_prices,
        currency,
        minimum_run_ms,
        fair_share_half_life_ms,
        reservation_after_ms,
        retry: RetryPolicy {
            first_wait_ms,
            longest_wait_ms,
        },
        priority_classes,
        idle,
        serving,
        health: HealthPolicy { responses },
        default_image,
        package_indexes,
        runs,
        time_zone,
        finance,
    } = policy;

    table.field("currency", &TEXT, currency)?;
    table.field("time_zone", &ZONE, time_zone)?;
    table.field("default_price", &MONEY, default_gpu_hour_price_micro)?;
    table.map("prices", &MONEY, gpu_hour_price_micro)?;
    table.table("scheduled_prices", |table| {
        future_prices(table, scheduled_prices)
    })?;
    finance_rules(table, finance)?;

    table.field("tag_mode", &TAG_MODE, tag_mode)?;
    table.table("required_tags", |table| {
        table.entries(&TEXT, required_tags, |table, key, allowed| {
            table.optional_list(key, &TEXT, allowed)
        })
    })?;
    table.field("gpu_memory_reserve", &MEMORY, gpu_memory_reserve_mib)?;
    table.map("gpu_memory_caps", &MEMORY, gpu_memory_caps_mib)?;
    table.map("gpu_memory_cap_sums", &MEMORY, gpu_memory_cap_sums_mib)?;

    table.field("minimum_run", &DURATION, minimum_run_ms)?;
    table.field("reservation_after", &DURATION, reservation_after_ms)?;
    table.field("fair_share_half_life", &DURATION, fair_share_half_life_ms)?;
    table.field("retry_wait", &DURATION, first_wait_ms)?;
    table.field("max_retry_wait", &DURATION, longest_wait_ms)?;
    table.table("priority_classes", |table| {
        table.entries(&TEXT, priority_classes, |table, name, class| {
            table.optional_table(name, class, PriorityClass::unrestricted(0), priority_class)
        })
    })?;

    run_defaults(table, runs)?;
    table.optional("default_image", &TEXT, default_image)?;
    table.map("package_indexes", &TEXT, package_indexes)?;
    table.table("idle", |table| idle_rules(table, idle))?;
    table.table("serving", |table| serving_rules(table, serving))?;
    table.table("retention", |table| retention_rules(table, retention))?;
    table.map("on_fault", &RESPONSE, responses)
}

/// Visits one table of prices for each start time.
fn future_prices(table: &mut impl Visitor, prices: &mut Vec<ScheduledPrice>) -> Visited {
    let mut by_time: BTreeMap<u64, BTreeMap<String, u64>> = BTreeMap::new();
    for ScheduledPrice {
        from_us,
        gpu_model,
        price_per_gpu_hour_micro,
    } in prices.drain(..)
    {
        by_time
            .entry(from_us)
            .or_default()
            .insert(gpu_model, price_per_gpu_hour_micro);
    }

    table.entries(&TIME, &mut by_time, |table, time, models| {
        table.map(time, &MONEY, models.get_or_insert_default())
    })?;

    for (from_us, models) in by_time {
        for (gpu_model, price_per_gpu_hour_micro) in models {
            prices.push(ScheduledPrice {
                from_us,
                gpu_model,
                price_per_gpu_hour_micro,
            });
        }
    }
    Ok(())
}

fn finance_rules(table: &mut impl Visitor, finance: &mut FinancePolicy) -> Visited {
    let FinancePolicy {
        discounts,
        cost_centres,
        shared_cost,
        platform_cost_micro,
    } = finance;
    table.field("shared_cost", &SHARED_COST, shared_cost)?;
    table.field("platform_cost", &MONEY, platform_cost_micro)?;
    table.map("discounts", &COUNT, discounts)?;
    table.map("cost_centres", &TEXT, cost_centres)
}

fn priority_class(table: &mut impl Visitor, class: &mut PriorityClass) -> Visited {
    let PriorityClass {
        priority,
        role,
        tenants,
        never_preempts,
    } = class;
    table.require(&["priority"]);
    table.field("priority", &INTEGER, priority)?;
    table.optional("role", &ROLE, role)?;
    table.list("tenants", &TENANT, tenants)?;

    let mut preempts = !*never_preempts;
    table.field("preempts", &FLAG, &mut preempts)?;
    *never_preempts = !preempts;
    Ok(())
}

fn run_defaults(table: &mut impl Visitor, runs: &mut RunPolicy) -> Visited {
    let RunPolicy {
        time_limit_ms,
        templates,
        outputs_limit_bytes,
    } = runs;
    table.field("default_time_limit", &DURATION_OR_OFF, time_limit_ms)?;
    table.optional("outputs_limit", &BYTES, outputs_limit_bytes)?;
    table.optional("templates", &TEXT, templates)
}

fn idle_rules(table: &mut impl Visitor, idle: &mut IdlePolicy) -> Visited {
    let IdlePolicy {
        below_percent,
        warn_after_ms,
        stop_after_ms,
        longest_justification_ms,
    } = idle;
    table.field("below", &COUNT, below_percent)?;
    table.field("warn_after", &DURATION_OR_OFF, warn_after_ms)?;
    table.field("stop_after", &DURATION_OR_OFF, stop_after_ms)?;
    table.field("max_exemption", &DURATION, longest_justification_ms)
}

fn serving_rules(table: &mut impl Visitor, serving: &mut ServingPolicy) -> Visited {
    let ServingPolicy {
        replicas,
        most_replicas,
        gpus,
        cpu_milli,
        memory_mib,
        least_accuracy,
        approval_within_ms,
        busy_percent,
        staging_sleeps_after_ms,
        images,
        access,
    } = serving;
    table.field("replicas", &COUNT, replicas)?;
    table.field("max_replicas", &COUNT, most_replicas)?;
    table.field("gpus", &COUNT, gpus)?;
    table.field("cpu", &MILLI, cpu_milli)?;
    table.field("memory", &MEMORY, memory_mib)?;
    table.field("min_accuracy", &RATIO, least_accuracy)?;
    table.field("approval_timeout", &DURATION, approval_within_ms)?;
    table.field("busy", &COUNT, busy_percent)?;
    table.field("staging_idle_timeout", &DURATION, staging_sleeps_after_ms)?;
    table.map("images", &TEXT, images)?;

    // `all` is stored as `None`.
    let mut stated = access.take().unwrap_or(DeploymentAccess::All);
    table.field("access", &ACCESS, &mut stated)?;
    *access = (stated != DeploymentAccess::All).then_some(stated);
    Ok(())
}

fn retention_rules(table: &mut impl Visitor, retention: &mut RetentionPolicy) -> Visited {
    let RetentionPolicy {
        logs_ms,
        checkpoints_ms,
        outputs_ms,
        step_results_ms,
    } = retention;
    table.field("logs", &DURATION_OR_OFF, logs_ms)?;
    table.field("checkpoints", &DURATION_OR_OFF, checkpoints_ms)?;
    table.field("outputs", &DURATION_OR_OFF, outputs_ms)?;
    table.field("step_results", &DURATION_OR_OFF, step_results_ms)
}
