//! Resolves a run's requested pools to those in which it can fit.
//!
//! Unknown and duplicate pools are rejected. A pool that can never fit the run is skipped with a warning, so that one
//! list of pools works for all of a user's runs. If no pool fits, the first pool's rejection is returned.

use super::limits::check_quota;
use super::memory_caps::{self, resolve_memory_cap};
use super::{memory_share, nodes, priorities, provisioned, tags, time_limits, volumes};
use crate::context::AdmissionContext;
use crate::error::{Rejection, RejectionKind};
use crate::format::list;
use platform_spec::{Accounting, Pool, PoolName, QUOTAS_LEVEL, WorkloadSpec};
use std::collections::BTreeMap;

/// Maximum pools per run. The run is queued in each of them.
const MAX_POOLS: usize = 8;

/// Admits a run to every requested pool that can fit the run. The first of those pools determines the run's defaults.
pub(super) fn resolve(
    context: AdmissionContext<'_>,
    mut spec: WorkloadSpec,
    mut defaulted: Vec<String>,
) -> Result<AdmittedRun, Rejection> {
    if spec.pool.is_none() {
        defaulted.push("pool".to_owned());
        spec.pool = Some(
            context
                .only_provisioned_pool()
                .unwrap_or_else(PoolName::default_pool),
        );
    }
    check_names(context.pools, &spec)?;

    if context.rules >= QUOTAS_LEVEL {
        spec.accounting = Accounting {
            share: None,
            attached_models: memory_caps::attached_models(&spec),
            no_low_priority_discount: !spec.preemptible && spec.serving.is_none(),
        };
    }

    if spec.fallback_pools.is_empty() {
        return resolve_in_pool(context, spec, defaulted);
    }
    let mut resolved = resolve_in_pool(context, spec.clone(), defaulted.clone());
    let mut warnings: Vec<String> = Vec::new();
    if let (Err(rejection), Some(pool)) = (&resolved, &spec.pool) {
        warnings.push(skip_warning(pool, rejection));
    }
    let mut fallbacks: Vec<PoolName> = Vec::new();
    for pool in &spec.fallback_pools {
        let base = resolved.as_ref().map_or(&spec, |admitted| &admitted.spec);
        let candidate = WorkloadSpec {
            pool: Some(pool.clone()),
            ..base.clone()
        };
        match resolve_in_pool(context, candidate, defaulted.clone()) {
            Err(rejection) => warnings.push(skip_warning(pool, &rejection)),
            Ok(_) if resolved.is_ok() => fallbacks.push(pool.clone()),
            Ok(first) => resolved = Ok(first),
        }
    }
    let mut admitted = resolved?;
    admitted.spec.fallback_pools = fallbacks;
    admitted.warnings.extend(warnings);
    Ok(admitted)
}

fn skip_warning(pool: &PoolName, rejection: &Rejection) -> String {
    format!(
        "pool {pool} is skipped because the run could never start there: {}",
        rejection.message
    )
}

fn check_names(pools: &BTreeMap<PoolName, Pool>, spec: &WorkloadSpec) -> Result<(), Rejection> {
    let requested: Vec<&PoolName> = spec.pools().collect();
    if requested.len() > MAX_POOLS {
        return Err(
            Rejection::invalid(format!("too many pools: {}", requested.len()))
                .allowed(format!("up to {MAX_POOLS}")),
        );
    }
    for (position, pool) in requested.iter().enumerate() {
        if !pools.contains_key(*pool) {
            return Err(unknown_pool(pool.as_str(), pools));
        }
        if requested[..position].contains(pool) {
            return Err(Rejection::invalid(format!("pool {pool} is listed twice"))
                .allowed("each pool once, in order of preference"));
        }
    }
    Ok(())
}

/// Builds the rejection for a pool that does not exist.
pub fn unknown_pool(given: &str, pools: &BTreeMap<PoolName, Pool>) -> Rejection {
    Rejection::new(
        RejectionKind::NotFound,
        format!("pool {given:?} does not exist"),
    )
    .allowed(list(pools.keys().map(PoolName::as_str)))
    .hint("see the pools with: platform pools list")
}

/// A spec that has passed admission.
#[derive(Debug, Clone, PartialEq)]
pub struct AdmittedRun {
    /// Spec with all defaults applied.
    pub spec: WorkloadSpec,
    /// Names of the fields that were set by default.
    pub defaulted: Vec<String>,
    pub warnings: Vec<String>,
}

/// Admits a validated spec to its primary pool, which must exist. Ignores fallback pools.
fn resolve_in_pool(
    context: AdmissionContext<'_>,
    mut spec: WorkloadSpec,
    mut defaulted: Vec<String>,
) -> Result<AdmittedRun, Rejection> {
    let pool = spec.pool.clone().unwrap_or_else(PoolName::default_pool);
    let mut warnings = provisioned::check(context, &pool, &spec)?;
    spec.launch.volumes = volumes::resolve(context, &pool, &spec.launch.volumes)?;
    let shapes = nodes::pool_shapes(context, &pool);
    // A run submitted to an empty cluster is exempt from the node checks only until a node joins.
    spec.precedes_nodes &= context.shapes.is_empty();
    nodes::resolve_devices(context, &pool, &shapes, &mut spec, &mut defaulted)?;
    if spec.tenant.is_none() {
        spec.tenant = Some(context.tenant.name.clone());
    }
    priorities::resolve(context, &mut spec)?;
    time_limits::check(context, &pool, &spec, &defaulted)?;
    warnings.extend(tags::check(context.policy, &spec)?);
    resolve_memory_cap(context.policy, &shapes, &mut spec, &mut defaulted)?;
    // The first pool that admits the run sets the range for all its pools.
    if spec.accounting.share.is_none() {
        spec.accounting.share = memory_share::share_range(context, &spec);
        warnings.extend(memory_share::warning(&spec));
    }

    let demand = context.policy.demand(&spec);
    if !spec.precedes_nodes {
        nodes::check_ever_fits(context, &pool, &shapes, &spec, &demand)?;
    }
    memory_caps::check(
        context.policy,
        shapes.iter().map(|(shape, _)| *shape),
        &spec,
        &demand,
    )?;
    check_quota(context, &pool, &shapes, &spec, &demand)
        .map_err(|rejection| memory_share::explain(rejection, &spec))?;
    Ok(AdmittedRun {
        spec,
        defaulted,
        warnings,
    })
}
