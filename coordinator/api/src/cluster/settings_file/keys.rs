//! The keys of tenants, pools, quotas, budgets and volumes.
//!
//! Structs are destructured without `..`, so that a new field does not compile until it has a key.

use super::policy_keys;
use super::values::{
    COUNT, DURATION, EXCEPTION, FLAG, Format, HOST, MEMORY, MEMORY_OR_NONE, MILLI, MILLI_OR_NONE,
    MONEY, ORDER, PERIOD, POOL, TAG, TENANT, TEXT, USER,
};
use super::visitor::{Visited, Visitor};
use crate::provisioning::convert::DEFAULT_IDLE_TIMEOUT_MS;
use coordinator_admission::Rejection;
use coordinator_admission::quotas::{Quota, UsageLimits};
use coordinator_core::budgets::{Budget, BudgetPeriod, BudgetScope};
use coordinator_core::declared::{
    PolicySettings, QuotaId, QuotaSettings, Setting, SettingId, TenantSettings,
};
use platform_spec::provisioning::{HostKind, NodeSize, Provisioning};
use platform_spec::volumes::Volume;
use platform_spec::{Policy, Pool, RetentionPolicy, TenantName};
use std::collections::{BTreeMap, BTreeSet};

/// Visits the keys that identify an entry.
pub fn identity(table: &mut impl Visitor, id: &mut SettingId) -> Visited {
    match id {
        SettingId::Tenant(name) => required(table, "name", &TENANT, name),
        SettingId::Pool(name) => required(table, "name", &POOL, name),
        SettingId::Budget(name) | SettingId::Volume(name) => required(table, "name", &TEXT, name),
        SettingId::Quota(QuotaId {
            tenant,
            pool,
            model,
        }) => {
            required(table, "tenant", &TENANT, tenant)?;
            table.field("pool", &POOL, pool)?;
            table.optional("model", &TEXT, model)
        }
        SettingId::Policy => Ok(()),
    }
}

/// Visits all other keys of an entry.
pub fn setting(table: &mut impl Visitor, setting: &mut Setting) -> Visited {
    match setting {
        Setting::Tenant(settings) => tenant(table, settings),
        Setting::Pool(settings) => pool(table, settings),
        Setting::Quota(settings) => quota(table, settings),
        Setting::Budget(settings) => budget(table, settings),
        Setting::Volume(settings) => volume(table, settings),
        Setting::Policy(settings) => policy_keys::policy(table, settings),
    }
}

/// Returns an entry with the default of each key, and valid placeholders for the required ones.
pub fn defaults(id: &SettingId) -> Setting {
    match id.clone() {
        SettingId::Tenant(name) => Setting::Tenant(TenantSettings {
            name,
            parent: None,
            weight: 1,
            exceptions: BTreeMap::new(),
            owned_tags: BTreeSet::new(),
        }),
        SettingId::Pool(name) => Setting::Pool(Pool::new(name)),
        SettingId::Quota(id) => Setting::Quota(QuotaSettings {
            id,
            gpus: None,
            limits: UsageLimits::default(),
        }),
        SettingId::Budget(name) => Setting::Budget(Budget {
            name,
            scope: BudgetScope::Tenant(TenantName::default_tenant()),
            amount_micro: 1,
            period: BudgetPeriod::Month,
            warn_at_percent: 80,
            stop: false,
            stop_production: false,
            created_us: 0,
        }),
        SettingId::Volume(name) => Setting::Volume(Volume {
            name,
            ..Volume::default()
        }),
        SettingId::Policy => Setting::Policy(Box::new(PolicySettings {
            policy: Policy {
                version: 0,
                ..Policy::default()
            },
            retention: RetentionPolicy::default(),
        })),
    }
}

fn required<T: Clone>(
    table: &mut impl Visitor,
    key: &str,
    format: &Format<T>,
    value: &mut T,
) -> Visited {
    table.require(&[key]);
    table.field(key, format, value)
}

/// Visits a list to which a file only adds, and returns the items that the file lists.
fn grants<T: Clone + Ord>(
    table: &mut impl Visitor,
    key: &str,
    format: &Format<T>,
    set: &mut BTreeSet<T>,
) -> Visited<BTreeSet<T>> {
    let mut items = (!set.is_empty()).then(|| set.iter().cloned().collect());
    table.optional_list(key, format, &mut items)?;

    let listed = items.filter(|_| table.is_given(key)).unwrap_or_default();
    set.extend(listed.iter().cloned());
    Ok(listed.into_iter().collect())
}

fn tenant(table: &mut impl Visitor, tenant: &mut TenantSettings) -> Visited {
    let TenantSettings {
        name: _,
        parent,
        weight,
        exceptions,
        owned_tags,
    } = tenant;
    table.optional("parent", &TENANT, parent)?;
    table.field("weight", &COUNT, weight)?;
    grants(table, "owns", &TAG, owned_tags)?;
    table.table("exceptions", |table| {
        table.entries(&EXCEPTION, exceptions, |table, name, reason| {
            table.optional(name, &TEXT, reason)
        })
    })
}

fn pool(table: &mut impl Visitor, pool: &mut Pool) -> Visited {
    let Pool {
        name: _,
        description,
        order,
        age_bound_ms,
        max_time_limit_ms,
        provisioning,
    } = pool;
    table.field("description", &TEXT, description)?;
    table.field("order", &ORDER, order)?;
    table.field("age_bound", &DURATION, age_bound_ms)?;
    table.optional("max_time_limit", &DURATION, max_time_limit_ms)?;

    let initial = Provisioning {
        host: HostKind::Scripts,
        shape: NodeSize::UNKNOWN,
        gpu_model: String::new(),
        gpu_memory_mib: 0,
        max_nodes: 0,
        idle_timeout_ms: DEFAULT_IDLE_TIMEOUT_MS,
    };
    table.optional_table("provisioning", provisioning, initial, host_cluster)
}

fn host_cluster(table: &mut impl Visitor, provisioning: &mut Provisioning) -> Visited {
    let Provisioning {
        host,
        shape,
        gpu_model,
        gpu_memory_mib,
        max_nodes,
        idle_timeout_ms,
    } = provisioning;
    let NodeSize {
        gpus,
        cpu_milli,
        memory_mib,
    } = shape;
    required(table, "on", &HOST, host)?;
    required(table, "max_nodes", &COUNT, max_nodes)?;
    required(table, "gpus", &COUNT, gpus)?;
    table.field("gpu_model", &TEXT, gpu_model)?;
    table.field("gpu_memory", &MEMORY, gpu_memory_mib)?;
    unless_default(
        table,
        "cpus",
        &MILLI,
        cpu_milli,
        NodeSize::UNKNOWN.cpu_milli,
    )?;
    unless_default(
        table,
        "memory",
        &MEMORY,
        memory_mib,
        NodeSize::UNKNOWN.memory_mib,
    )?;
    table.field("idle_timeout", &DURATION, idle_timeout_ms)
}

/// Visits a key that exports omit while it has its default.
fn unless_default<T: Copy + PartialEq>(
    table: &mut impl Visitor,
    key: &str,
    format: &Format<T>,
    value: &mut T,
    default: T,
) -> Visited {
    let mut stated = (*value != default).then_some(*value);
    table.optional(key, format, &mut stated)?;
    *value = stated.unwrap_or(default);
    Ok(())
}

fn quota(table: &mut impl Visitor, quota: &mut QuotaSettings) -> Visited {
    let QuotaSettings { id, gpus, limits } = quota;
    let mut quota_milli = gpus.map(|gpus| gpus.quota_milli);
    let mut limit_milli = gpus.and_then(|gpus| gpus.limit_milli);
    let mut lend_milli = gpus.and_then(|gpus| gpus.lend_milli);
    table.optional("gpus", &MILLI, &mut quota_milli)?;
    table.optional("limit", &MILLI, &mut limit_milli)?;
    table.optional("lend", &MILLI, &mut lend_milli)?;
    *gpus = quota_milli.map(|quota_milli| Quota {
        quota_milli,
        limit_milli,
        lend_milli,
    });

    if id.model.is_none() {
        let UsageLimits {
            per_user_gpu_milli,
            cpu_milli,
            memory_mib,
            user_fair_share,
        } = limits;
        unless_default(table, "per_user", &MILLI_OR_NONE, per_user_gpu_milli, None)?;
        unless_default(table, "cpus", &MILLI_OR_NONE, cpu_milli, None)?;
        unless_default(table, "memory", &MEMORY_OR_NONE, memory_mib, None)?;
        unless_default(table, "user_fair_share", &FLAG, user_fair_share, false)?;
    }

    let has_any = |keys: &[&str]| keys.iter().any(|key| table.is_given(key));
    if has_any(&["limit", "lend"]) || !has_any(&["per_user", "cpus", "memory", "user_fair_share"]) {
        table.require(&["gpus"]);
    }
    Ok(())
}

fn budget(table: &mut impl Visitor, budget: &mut Budget) -> Visited {
    let Budget {
        name: _,
        scope,
        amount_micro,
        period,
        warn_at_percent,
        stop,
        stop_production,
        created_us: _,
    } = budget;
    budget_scope(table, scope)?;
    required(table, "amount", &MONEY, amount_micro)?;
    table.field("period", &PERIOD, period)?;
    table.field("warn_at", &COUNT, warn_at_percent)?;
    table.field("stop", &FLAG, stop)?;
    table.field("stop_production", &FLAG, stop_production)
}

fn budget_scope(table: &mut impl Visitor, scope: &mut BudgetScope) -> Visited {
    let (mut tenant, mut tag, mut user) = match scope.clone() {
        BudgetScope::Tenant(tenant) => (Some(tenant), None, None),
        BudgetScope::Tag { key, value } => (None, Some((key, value)), None),
        BudgetScope::User { tenant, user } => (Some(tenant), None, Some(user)),
        BudgetScope::Token(_) => (None, None, None),
    };
    table.optional("tenant", &TENANT, &mut tenant)?;
    table.optional("tag", &TAG, &mut tag)?;
    table.optional("user", &USER, &mut user)?;

    let tenant = tenant.filter(|_| table.is_given("tenant"));
    let tag = tag.filter(|_| table.is_given("tag"));
    let user = user.filter(|_| table.is_given("user"));
    match (tenant, tag, user) {
        (Some(tenant), None, None) => *scope = BudgetScope::Tenant(tenant),
        (None, Some((key, value)), None) => *scope = BudgetScope::Tag { key, value },
        (Some(tenant), None, Some(user)) => *scope = BudgetScope::User { tenant, user },
        _ => table.reject(
            Rejection::invalid("a budget needs one scope")
                .allowed("`tenant`, `tenant` with `user`, or `tag`"),
        ),
    }
    Ok(())
}

fn volume(table: &mut impl Visitor, volume: &mut Volume) -> Visited {
    let Volume {
        name: _,
        paths,
        claims,
        readers,
        writers,
    } = volume;
    let listed_readers = grants(table, "read", &TEXT, readers)?;
    let listed_writers = grants(table, "write", &TEXT, writers)?;
    // A tenant has one kind of access, so the file's replaces the other. Listing both is rejected later.
    readers.retain(|tenant| listed_readers.contains(tenant) || !listed_writers.contains(tenant));
    writers.retain(|tenant| listed_writers.contains(tenant) || !listed_readers.contains(tenant));

    table.map("paths", &TEXT, paths)?;
    // Paths are stored without a final slash. With it, every apply would find a change.
    for path in paths.values_mut() {
        while path.len() > 1 && path.ends_with('/') {
            path.pop();
        }
    }
    table.map("claims", &TEXT, claims)
}
