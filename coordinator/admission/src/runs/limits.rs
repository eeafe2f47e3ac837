//! Rejects a run that its tenant's quota or limit could never allow.

use super::nodes;
use crate::context::Surroundings;
use crate::error::Refusal;
use crate::format::gpus;
use crate::hardware::NodeDescription;
use crate::quotas::{self, Meter, Standing};
use platform_spec::{MemberDemand, PoolName, TenantName, WorkloadSpec};

/// A run that could not start even if its tenant held nothing is refused at once: above a ceiling, or
/// above the guarantee and not to be preempted, for what is borrowed must be there to give back.
pub(super) fn check_quota(
    around: Surroundings<'_>,
    pool: &PoolName,
    makes: &[(&NodeDescription, u32)],
    spec: &WorkloadSpec,
    demand: &MemberDemand,
) -> Result<(), Refusal> {
    check_meter(around, pool.into(), spec)?;
    let models = nodes::models_to_try(around, pool, makes, demand);
    nodes::check_any(models, |model| {
        check_meter(around, Meter::of_model(pool, model), spec)
    })
}

/// [`check_quota`] on one meter.
fn check_meter(
    around: Surroundings<'_>,
    meter: Meter<'_>,
    spec: &WorkloadSpec,
) -> Result<(), Refusal> {
    let asked = spec.gpu_milli();
    let tenant = &around.tenant.name;
    // A line is set as a whole, so the hint names all of it.
    let raise = |flag: &str, name: &TenantName| {
        let line = quotas::line(around.tenants, name, meter);
        let part = |given: &str, value: Option<u64>| match value {
            _ if given == flag => format!(" {given} N"),
            Some(milli) => format!(" {given} {}", gpus(milli)),
            None => String::new(),
        };
        format!(
            "ask for less, or have it raised: platform quotas set {name} {}{}{}{}",
            meter.flags(),
            part("--gpus", line.map(|line| line.quota_milli)),
            part("--limit", line.and_then(|line| line.limit_milli)),
            part("--lend", line.and_then(|line| line.lend_milli)),
        )
    };
    match quotas::standing(around.tenants, meter, tenant, asked, |_| 0) {
        Standing::OverLimit {
            tenant: above,
            limit_milli,
            ..
        } => Err(Refusal::refused(format!(
            "{} GPUs are asked for, and tenant {above} has a limit of {} {meter}",
            gpus(asked),
            gpus(limit_milli)
        ))
        .allowed(format!("up to {} GPUs", gpus(limit_milli)))
        .hint(raise("--limit", &above))),
        Standing::Borrows { milli, .. } if !spec.preemptible => {
            let quota = asked.saturating_sub(milli);
            Err(Refusal::refused(format!(
                "{} GPUs are asked for, tenant {tenant} has a quota of {} {meter}, and a run that may not be preempted borrows nothing",
                gpus(asked),
                gpus(quota)
            ))
            .allowed(format!("up to {} GPUs, or a run that may be preempted", gpus(quota)))
            .hint(raise("--gpus", tenant)))
        }
        Standing::Guaranteed | Standing::Borrows { .. } => Ok(()),
    }
}
