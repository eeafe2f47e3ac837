//! Applies the maximum time limits of pools.

use super::validation;
use crate::context::AdmissionContext;
use crate::error::{Rejection, ensure};
use platform_spec::{PoolName, WorkloadSpec, duration_ms};

const FIELD: &str = "time_limit_ms";

/// Returns the maximum that applies to `spec` in `pool`. Deployments have none. Neither has a pipeline's own run
/// without GPUs, because it must outlive all of its steps.
fn maximum_ms(context: AdmissionContext<'_>, pool: &PoolName, spec: &WorkloadSpec) -> Option<u64> {
    let max_ms = context.pools.get(pool)?.max_time_limit_ms?;
    let only_starts_steps = spec.launch.pipeline.is_some() && spec.gpu_milli() == 0;
    (spec.serving.is_none() && !only_starts_steps).then_some(max_ms)
}

fn is_default(defaulted: &[String]) -> bool {
    defaulted.iter().any(|field| field == FIELD)
}

/// Rejects a requested time limit above the pool's maximum. [`cap_default`] shortens a default instead.
pub(super) fn check(
    context: AdmissionContext<'_>,
    pool: &PoolName,
    spec: &WorkloadSpec,
    defaulted: &[String],
) -> Result<(), Rejection> {
    let Some((limit_ms, max_ms)) = spec.time_limit_ms.zip(maximum_ms(context, pool, spec)) else {
        return Ok(());
    };

    ensure(limit_ms <= max_ms || is_default(defaulted), || {
        Rejection::refused(format!(
            "a time limit of {} is above the maximum of pool {pool}",
            duration_ms(limit_ms)
        ))
        .allowed(format!("up to {}", duration_ms(max_ms)))
        .hint(
            "use a shorter --time-limit; a run that saves checkpoints can continue with --retries",
        )
    })
}

/// Gives a run that requested no time limit the smallest maximum of its pools, unless the policy's default is shorter.
/// Returns a warning if a fallback pool set the limit.
pub(super) fn cap_default(
    context: AdmissionContext<'_>,
    spec: &mut WorkloadSpec,
    defaulted: &mut Vec<String>,
) -> Result<Option<String>, Rejection> {
    let smallest = spec
        .pools()
        .filter_map(|pool| Some((maximum_ms(context, pool, spec)?, pool)))
        .min_by_key(|(max_ms, _)| *max_ms)
        .filter(|(max_ms, _)| spec.time_limit_ms.is_none_or(|limit_ms| limit_ms > *max_ms));
    let Some((max_ms, pool)) = smallest else {
        return Ok(None);
    };
    let warning = (spec.pool.as_ref() != Some(pool)).then(|| {
        format!(
            "the time limit is {}, the maximum of fallback pool {pool}; a longer --time-limit skips that pool",
            duration_ms(max_ms)
        )
    });

    spec.time_limit_ms = Some(max_ms);
    if !is_default(defaulted) {
        defaulted.push(FIELD.to_owned());
    }
    validation::check_times(spec)?;
    Ok(warning)
}
