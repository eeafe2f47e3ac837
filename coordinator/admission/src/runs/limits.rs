//! Rejects a run that needs more than its tenant's quota or limits could ever allow.

use super::nodes;
use crate::context::AdmissionContext;
use crate::error::Rejection;
use crate::format::gpus;
use crate::hardware::NodeDescription;
use crate::quotas::{self, QuotaDimension, QuotaStatus, Usage};
use platform_spec::{PoolName, RankDemand, TenantName, WorkloadSpec};

/// Rejects a run that could not start even if its tenant had no other runs. Either the run exceeds a hard limit, or it
/// would have to borrow quota, which only preemptible runs may do.
pub(super) fn check_quota(
    context: AdmissionContext<'_>,
    pool: &PoolName,
    shapes: &[(&NodeDescription, u32)],
    spec: &WorkloadSpec,
    demand: &RankDemand,
) -> Result<(), Rejection> {
    let tenant = &context.tenant.name;
    if let Some(exceeded) = context
        .tenants
        .exceeded_usage_limit(tenant, pool, spec, |_| Usage::default())
    {
        return Err(exceeded.rejection());
    }

    check_dimension(context, pool.into(), spec)?;
    let models = nodes::models_to_try(context, pool, shapes, demand);
    nodes::check_any(models, |model| {
        check_dimension(context, QuotaDimension::for_model(pool, model), spec)
    })
}

fn check_dimension(
    context: AdmissionContext<'_>,
    dimension: QuotaDimension<'_>,
    spec: &WorkloadSpec,
) -> Result<(), Rejection> {
    let requested = spec.gpu_milli();
    let tenant = &context.tenant.name;
    // `quotas set` replaces the entire quota, so the hint repeats every field.
    let raise_hint = |flag: &str, name: &TenantName| {
        let entry = quotas::quota_of(context.tenants, name, dimension);
        let part = |given: &str, value: Option<u64>| match value {
            _ if given == flag => format!(" {given} N"),
            Some(milli) => format!(" {given} {}", gpus(milli)),
            None => String::new(),
        };
        format!(
            "request fewer GPUs, or ask an administrator to run: platform quotas set {name} {}{}{}{}",
            dimension.flags(),
            part("--gpus", entry.map(|entry| entry.quota_milli)),
            part("--limit", entry.and_then(|entry| entry.limit_milli)),
            part("--lend", entry.and_then(|entry| entry.lend_milli)),
        )
    };
    match quotas::quota_status(context.tenants, dimension, tenant, requested, |_| 0) {
        QuotaStatus::OverLimit {
            tenant: ancestor,
            limit_milli,
            ..
        } => Err(Rejection::refused(format!(
            "{} GPUs are asked for, and tenant {ancestor} has a limit of {} {dimension}",
            gpus(requested),
            gpus(limit_milli)
        ))
        .allowed(format!("up to {} GPUs", gpus(limit_milli)))
        .hint(raise_hint("--limit", &ancestor))),
        QuotaStatus::Borrows { milli, .. } if !spec.preemptible => {
            let quota = requested.saturating_sub(milli);
            Err(Rejection::refused(format!(
                "{} GPUs are asked for, tenant {tenant} has a quota of {} {dimension}, and a run that may not be preempted borrows nothing",
                gpus(requested),
                gpus(quota)
            ))
            .allowed(format!("up to {} GPUs, or a run that may be preempted", gpus(quota)))
            .hint(raise_hint("--gpus", tenant)))
        }
        QuotaStatus::Guaranteed | QuotaStatus::Borrows { .. } => Ok(()),
    }
}
