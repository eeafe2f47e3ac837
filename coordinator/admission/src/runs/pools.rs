//! The pools that a run names, and those of them that could ever hold it.
//!
//! A name that is not there, or is there twice, is a mistake and refused. A pool that could never hold
//! the run is left out with a warning that says why: whoever names three pools for everything that they
//! run wants the two that will do. Only where none will is the run refused, as if it had named the first
//! alone.

use super::limits::check_quota;
use super::memory_caps::{self, resolve_memory_cap};
use super::{nodes, priorities, tags};
use crate::context::AdmissionContext;
use crate::error::{Rejection, RejectionKind};
use crate::format::list;
use platform_spec::{Pool, PoolName, WorkloadSpec};
use std::collections::BTreeMap;

/// Pools that one run may name: it waits in the lines of each.
const MAX_POOLS: usize = 8;

/// Admits a run in those of its pools that could hold it. What a default fills in is what the first of
/// them says, and the same in all.
pub(super) fn resolve(
    context: AdmissionContext<'_>,
    mut spec: WorkloadSpec,
    mut defaulted: Vec<String>,
) -> Result<AdmittedRun, Rejection> {
    if spec.pool.is_none() {
        defaulted.push("pool".to_owned());
        spec.pool = Some(PoolName::default_pool());
    }
    check_names(context.pools, &spec)?;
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

/// The refusal of a pool that is not there.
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
    /// With every default filled in.
    pub spec: WorkloadSpec,
    /// Fields that a default filled in.
    pub defaulted: Vec<String>,
    /// Guardrails that warn.
    pub warnings: Vec<String>,
}

/// The same where it is known that the spec is well-formed and that its pool is there, without a look
/// at those that it falls back on.
fn resolve_in_pool(
    context: AdmissionContext<'_>,
    mut spec: WorkloadSpec,
    mut defaulted: Vec<String>,
) -> Result<AdmittedRun, Rejection> {
    let mut warnings = Vec::new();
    let pool = spec.pool.clone().unwrap_or_else(PoolName::default_pool);
    let shapes = nodes::pool_shapes(context, &pool);
    // Once there is a node, a run that was submitted before any is judged like every other.
    spec.precedes_nodes &= context.shapes.is_empty();
    nodes::resolve_devices(context, &pool, &shapes, &mut spec, &mut defaulted)?;
    if spec.tenant.is_none() {
        spec.tenant = Some(context.tenant.name.clone());
    }
    priorities::resolve(context, &mut spec)?;
    warnings.extend(tags::check(context.policy, &spec)?);
    resolve_memory_cap(context.policy, &shapes, &mut spec, &mut defaulted)?;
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
    check_quota(context, &pool, &shapes, &spec, &demand)?;
    Ok(AdmittedRun {
        spec,
        defaulted,
        warnings,
    })
}
