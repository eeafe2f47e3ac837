//! Checks that all quotas fit together, in one pass over the tenants.

use super::types::{QuotaId, QuotaSettings, Setting, SettingChange, SettingId, SettingProblem};
use crate::quotas::commands::QuotaChange;
use crate::state::State;
use coordinator_admission::quotas::{
    QuotaDimension, nearest_quota, quota_of, tenant_and_ancestors,
};
use coordinator_admission::{Rejection, gpus, list};
use platform_spec::{PoolName, TenantName};
use std::collections::{BTreeMap, BTreeSet};

/// What a group of quotas must fit into: the quota of `owner`, or without one the pool's GPUs.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Source {
    pool: PoolName,
    model: Option<String>,
    owner: Option<TenantName>,
}

#[derive(Default)]
struct Group {
    available_milli: u64,
    total_milli: u64,
    quotas_milli: BTreeMap<TenantName, u64>,
}

/// All quotas, grouped by what they must fit into.
pub struct Guarantees(BTreeMap<Source, Group>);

impl Source {
    fn dimension(&self) -> QuotaDimension<'_> {
        QuotaDimension {
            pool: &self.pool,
            model: self.model.as_deref(),
        }
    }

    fn quota_id(&self, tenant: &TenantName) -> SettingId {
        SettingId::Quota(QuotaId {
            tenant: tenant.clone(),
            pool: self.pool.clone(),
            model: self.model.clone(),
        })
    }
}

impl Group {
    fn fits(&self) -> bool {
        self.total_milli <= self.available_milli
    }
}

impl Guarantees {
    pub fn of(state: &State) -> Self {
        let mut groups = BTreeMap::new();
        for tenant in state.tenants.values() {
            let pool_wide = tenant
                .quotas
                .iter()
                .map(|(pool, quota)| (QuotaDimension::from(pool), quota));
            let per_model = tenant.model_quotas.iter().flat_map(|(pool, models)| {
                models
                    .iter()
                    .map(move |(model, quota)| (QuotaDimension::for_model(pool, model), quota))
            });

            for (dimension, quota) in pool_wide.chain(per_model) {
                let above = tenant
                    .parent
                    .as_ref()
                    .and_then(|parent| nearest_quota(&state.tenants, parent, dimension));
                let source = Source {
                    pool: dimension.pool.clone(),
                    model: dimension.model.map(str::to_owned),
                    owner: above.map(|(owner, _)| owner.name.clone()),
                };
                let group = groups.entry(source).or_insert_with(|| Group {
                    available_milli: above.map_or_else(
                        || state.capacity_on(dimension),
                        |(_, quota)| quota.quota_milli,
                    ),
                    ..Group::default()
                });
                group.total_milli = group.total_milli.saturating_add(quota.quota_milli);
                group
                    .quotas_milli
                    .insert(tenant.name.clone(), quota.quota_milli);
            }
        }
        Self(groups)
    }

    /// Whether the pool has quotas, and the GPUs to honour them.
    fn are_honoured(&self, source: &Source) -> bool {
        let pool_wide = Source {
            pool: source.pool.clone(),
            model: None,
            owner: None,
        };
        let group = self.0.get(source).or_else(|| self.0.get(&pool_wide));
        group.is_some_and(|group| group.available_milli > 0 && group.fits())
    }
}

/// Checks the state after `changes`, and returns warnings.
///
/// Quotas above a pool's capacity are rejected only if they break guarantees that held `before`. Otherwise they are a
/// warning, because a new platform gets its settings before all of its nodes.
pub fn check(
    state: &State,
    before: &Guarantees,
    changes: &[SettingChange],
) -> Result<Vec<SettingProblem>, Box<SettingProblem>> {
    let mut warnings = Vec::new();
    // Without nodes and other tenants, the checks of a single quota look only at its own values.
    let isolated = State {
        pools: state.pools.clone(),
        rules: state.rules,
        ..State::default()
    };
    for change in changes {
        if let Some(Setting::Quota(quota)) = &change.after {
            let problem = |rejection| change.id.problem(rejection);
            check_values(&isolated, quota).map_err(problem)?;
            if let Some(warning) = missing_pool_quota(state, quota) {
                warnings.push(*problem(warning));
            }
        }
    }
    // In reverse, so that the quota of a GPU model is reported rather than the pool-wide one.
    for change in changes.iter().rev() {
        if let Some(Setting::Quota(quota)) = &change.after {
            check_models_fit(state, &quota.id).map_err(|rejection| change.id.problem(rejection))?;
        }
    }

    let changed: BTreeSet<&SettingId> = changes.iter().map(|change| &change.id).collect();
    for (source, group) in Guarantees::of(state)
        .0
        .iter()
        .filter(|(_, group)| !group.fits())
    {
        let old = before.0.get(source);
        let has_grown = old.is_none_or(|old| group.total_milli > old.total_milli);
        let has_shrunk = old.is_some_and(|old| group.available_milli < old.available_milli);
        if !has_grown && !has_shrunk {
            continue;
        }

        let cause = if has_grown {
            largest_increase(state, source, group, old, &changed)
        } else {
            None
        };
        let cause = cause.unwrap_or_else(|| match &source.owner {
            Some(owner) => source.quota_id(owner),
            None => SettingId::Pool(source.pool.clone()),
        });
        let problem = cause.problem(overcommitted(source, group));
        if source.owner.is_some() || has_grown && before.are_honoured(source) {
            return Err(problem);
        }
        warnings.push(*problem);
    }
    Ok(warnings)
}

fn check_values(isolated: &State, quota: &QuotaSettings) -> Result<(), Rejection> {
    isolated.check_quota_change(&QuotaChange {
        tenant: TenantName::default_tenant(),
        pool: quota.id.pool.clone(),
        model: quota.id.model.clone(),
        gpu_milli: quota.gpus.map(|gpus| gpus.quota_milli),
        limit_milli: quota.gpus.and_then(|gpus| gpus.limit_milli),
        lend_milli: quota.gpus.and_then(|gpus| gpus.lend_milli),
    })
}

fn check_models_fit(state: &State, id: &QuotaId) -> Result<(), Rejection> {
    let QuotaId { tenant, pool, .. } = id;
    let models_milli = state
        .admission_context(tenant)?
        .tenant
        .models_quota_milli(pool, None);
    match quota_of(&state.tenants, tenant, QuotaDimension::from(pool)) {
        Some(quota) if models_milli > quota.quota_milli => Err(Rejection::refused(format!(
            "per-model quotas of {} GPUs exceed the {} guaranteed to {tenant} in pool {pool}",
            gpus(models_milli),
            gpus(quota.quota_milli)
        ))
        .hint("lower them, or raise the quota without `model`")),
        _ => Ok(()),
    }
}

/// This is only a warning, because single commands can reach such a state, and its export must apply.
fn missing_pool_quota(state: &State, quota: &QuotaSettings) -> Option<Rejection> {
    let QuotaId {
        tenant,
        pool,
        model,
    } = &quota.id;
    let is_missing = model.is_some()
        && quota.gpus?.quota_milli > 0
        && state.tenants.has_quotas(pool)
        && nearest_quota(&state.tenants, tenant, pool).is_none();
    is_missing.then(|| {
        Rejection::refused(format!(
            "these GPUs count as borrowed until {tenant} has a quota without `model`"
        ))
    })
}

/// Finds the change that adds the most to a group: a quota, or a tenant that moves into the group.
fn largest_increase(
    state: &State,
    source: &Source,
    group: &Group,
    old: Option<&Group>,
    changed: &BTreeSet<&SettingId>,
) -> Option<SettingId> {
    let old_milli = |tenant: &TenantName| {
        old.and_then(|old| old.quotas_milli.get(tenant))
            .copied()
            .unwrap_or(0)
    };
    let (tenant, _) = group
        .quotas_milli
        .iter()
        .max_by_key(|(tenant, milli)| milli.saturating_sub(old_milli(tenant)))?;

    let ancestors = tenant_and_ancestors(&state.tenants, tenant);
    ancestors
        .flat_map(|tenant| {
            [
                source.quota_id(&tenant.name),
                SettingId::Tenant(tenant.name.clone()),
            ]
        })
        .find(|id| changed.contains(id))
}

fn overcommitted(source: &Source, group: &Group) -> Rejection {
    let (holder, remedy) = match &source.owner {
        Some(owner) => (
            format!("their parent {owner}"),
            format!("raise the quota of {owner}"),
        ),
        None => ("the pool".to_owned(), "add nodes first".to_owned()),
    };
    Rejection::refused(format!(
        "quotas add up to {} GPUs {}, but {holder} has {}",
        gpus(group.total_milli),
        source.dimension(),
        gpus(group.available_milli)
    ))
    .hint(format!(
        "{remedy}, or lower the quotas of: {}",
        list(group.quotas_milli.keys().map(TenantName::as_str))
    ))
}
