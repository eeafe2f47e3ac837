//! The pools that a run names, and those of them that could ever hold it.
//!
//! A name that is not there, or is there twice, is a mistake and refused. A pool that could never hold
//! the run is left out with a warning that says why: whoever names three pools for everything that they
//! run wants the two that will do. Only where none will is the run refused, as if it had named the first
//! alone.

use super::limits::check_quota;
use super::memory_caps::{self, resolve_memory_cap};
use super::{nodes, priorities, tags};
use crate::context::Surroundings;
use crate::error::{Refusal, RefusalKind};
use crate::format::list;
use platform_spec::{Pool, PoolName, WorkloadSpec};
use std::collections::BTreeMap;

/// Pools that one run may name: it waits in the lines of each.
const MOST_POOLS: usize = 8;

/// Admits a run in those of its pools that could hold it. What a default fills in is what the first of
/// them says, and the same in all.
pub(super) fn resolve(
    around: Surroundings<'_>,
    mut spec: WorkloadSpec,
    mut defaulted: Vec<String>,
) -> Result<Admitted, Refusal> {
    if spec.pool.is_none() {
        defaulted.push("pool".to_owned());
        spec.pool = Some(PoolName::default_pool());
    }
    check_names(around.pools, &spec)?;
    if spec.fallback_pools.is_empty() {
        return resolve_in_its_pool(around, spec, defaulted);
    }
    let mut resolved = resolve_in_its_pool(around, spec.clone(), defaulted.clone());
    let mut left_out: Vec<String> = Vec::new();
    if let (Err(refusal), Some(pool)) = (&resolved, &spec.pool) {
        left_out.push(why_left_out(pool, refusal));
    }
    let mut kept: Vec<PoolName> = Vec::new();
    for pool in &spec.fallback_pools {
        let asked = resolved.as_ref().map_or(&spec, |admitted| &admitted.spec);
        let there = WorkloadSpec {
            pool: Some(pool.clone()),
            ..asked.clone()
        };
        match resolve_in_its_pool(around, there, defaulted.clone()) {
            Err(refusal) => left_out.push(why_left_out(pool, &refusal)),
            Ok(_) if resolved.is_ok() => kept.push(pool.clone()),
            Ok(first) => resolved = Ok(first),
        }
    }
    let mut admitted = resolved?;
    admitted.spec.fallback_pools = kept;
    admitted.warnings.extend(left_out);
    Ok(admitted)
}

fn why_left_out(pool: &PoolName, refusal: &Refusal) -> String {
    format!(
        "pool {pool} is left out, for the run could never start there: {}",
        refusal.message
    )
}

fn check_names(pools: &BTreeMap<PoolName, Pool>, spec: &WorkloadSpec) -> Result<(), Refusal> {
    let named: Vec<&PoolName> = spec.pools().collect();
    if named.len() > MOST_POOLS {
        return Err(Refusal::invalid(format!("{} pools are named", named.len()))
            .allowed(format!("up to {MOST_POOLS}")));
    }
    for (position, pool) in named.iter().enumerate() {
        if !pools.contains_key(*pool) {
            return Err(unknown_pool(pool.as_str(), pools));
        }
        if named[..position].contains(pool) {
            return Err(Refusal::invalid(format!("pool {pool} is named twice"))
                .allowed("each pool once, the one to be tried first before the others"));
        }
    }
    Ok(())
}

/// The refusal of a pool that is not there.
pub fn unknown_pool(given: &str, pools: &BTreeMap<PoolName, Pool>) -> Refusal {
    Refusal::new(
        RefusalKind::NotFound,
        format!("pool {given:?} does not exist"),
    )
    .allowed(list(pools.keys().map(PoolName::as_str)))
    .hint("see the pools with: platform pools list")
}

/// A spec that has passed admission.
#[derive(Debug, Clone, PartialEq)]
pub struct Admitted {
    /// With every default filled in.
    pub spec: WorkloadSpec,
    /// Fields that a default filled in.
    pub defaulted: Vec<String>,
    /// Guardrails that warn.
    pub warnings: Vec<String>,
}

/// The same where it is known that the spec is well-formed and that its pool is there, without a look
/// at those that it falls back on.
fn resolve_in_its_pool(
    around: Surroundings<'_>,
    mut spec: WorkloadSpec,
    mut defaulted: Vec<String>,
) -> Result<Admitted, Refusal> {
    let mut warnings = Vec::new();
    let pool = spec.pool.clone().unwrap_or_else(PoolName::default_pool);
    let makes = nodes::makes_of(around, &pool);
    // Once there is a node, a run that was submitted before any is judged like every other.
    spec.precedes_nodes &= around.makes.is_empty();
    nodes::resolve_devices(around, &pool, &makes, &mut spec, &mut defaulted)?;
    if spec.tenant.is_none() {
        spec.tenant = Some(around.tenant.name.clone());
    }
    priorities::resolve(around, &mut spec)?;
    warnings.extend(tags::check(around.policy, &spec)?);
    resolve_memory_cap(around.policy, &makes, &mut spec, &mut defaulted)?;
    let demand = around.policy.demand(&spec);
    if !spec.precedes_nodes {
        nodes::check_ever_fits(around, &pool, &makes, &spec, &demand)?;
    }
    memory_caps::check(
        around.policy,
        makes.iter().map(|(make, _)| *make),
        &spec,
        &demand,
    )?;
    check_quota(around, &pool, &makes, &spec, &demand)?;
    Ok(Admitted {
        spec,
        defaulted,
        warnings,
    })
}
