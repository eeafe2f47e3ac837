//! Explains waits for a usage limit, and fair share among a tenant's users.

use super::waiting::{WaitKind, WaitReason};
use coordinator_admission::quotas::LimitKind;
use coordinator_core::runs::Run;
use coordinator_core::state::State;
use platform_spec::{PoolName, Spender, TenantName, UserName, WorkloadSpec};

/// Returns `spec` with its person filled in, which an explanation needs for per-user limits.
pub fn submitted_by(spec: &WorkloadSpec, user: &UserName) -> WorkloadSpec {
    let mut spec = spec.clone();
    spec.spender.get_or_insert_with(|| Spender {
        person: user.clone(),
        limited_tokens: Vec::new(),
    });
    spec
}

pub(super) fn check(
    state: &State,
    spec: &WorkloadSpec,
    tenant: &TenantName,
    pool: &PoolName,
) -> Result<(), WaitReason> {
    let person = spec.spender.as_ref().map(|spender| &spender.person);
    match state.exceeded_usage_limit_for(spec, tenant, person, pool) {
        None => Ok(()),
        Some(exceeded) => Err(WaitReason {
            tier: WaitKind::OverLimit,
            summary: exceeded.to_string(),
            reasons: Vec::new(),
            hint: Some(exceeded.hint()),
        }),
    }
}

/// Says why later runs of colleagues may go first.
pub(super) fn describe_fair_share(state: &State, run: &Run) -> Option<String> {
    let pool = run.spec.pool.as_ref()?;
    let (tenant, person) = (&run.tenant, run.person());
    if run.spec.serving.is_some() || !state.tenants().has_user_fair_share(tenant, pool) {
        return None;
    }
    if run.spec.gpu_milli() == 0 {
        return Some(format!(
            "fair share in tenant {tenant}: its users' runs without GPUs alternate"
        ));
    }

    let used_milli = state
        .limited_use(tenant, pool)
        .map_or(0, |used| used.usage(Some(person)).user_gpu_milli);
    Some(format!(
        "fair share in tenant {tenant}: the user with the fewest GPUs goes first, and {person} uses {}",
        LimitKind::UserGpus.amount(used_milli)
    ))
}
