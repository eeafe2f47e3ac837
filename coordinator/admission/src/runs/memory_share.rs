//! Counts a fraction of a GPU as the larger of its compute share and its share of the GPU's memory.
//!
//! The memory share depends on the GPU, which is unknown until placement. So admission stores a range. Quotas are
//! checked against its maximum, and the run then holds and pays for the share of the GPU that it gets.

use super::fit::fits;
use super::limits::check_quota;
use super::nodes::pool_shapes;
use crate::context::AdmissionContext;
use crate::error::Rejection;
use crate::format::gpus;
use platform_spec::{PoolName, QUOTAS_LEVEL, RankDemand, ShareRange, WorkloadSpec};
use std::collections::BTreeSet;

/// Returns a run's shares on today's nodes, or `None` if its memory cannot raise its share or no node can hold it.
///
/// The range leaves out GPUs so small that the tenant could never afford the share, so the run uses larger ones.
pub fn share_range(context: AdmissionContext<'_>, spec: &WorkloadSpec) -> Option<ShareRange> {
    if context.rules < QUOTAS_LEVEL
        || spec.gpu_share_milli.is_none()
        || spec.gpu_memory_mib.is_none()
    {
        return None;
    }

    let mut candidate = spec.clone();
    candidate.accounting.share = None;
    let demand = context.policy.demand(&candidate);
    let by_pool: Vec<_> = spec
        .pools()
        .map(|pool| (pool, shares_in(context, pool, &demand)))
        .collect();
    let mut maxima: BTreeSet<u32> = by_pool
        .iter()
        .flat_map(|(_, shares)| shares)
        .copied()
        .collect();
    let min_milli = *maxima.first()?;

    // In order of preference, each pool keeps the maxima with which the run could start there.
    let mut max_milli = min_milli;
    for (pool, shares) in by_pool {
        let Some(&smallest) = shares.first() else {
            continue;
        };
        let shapes = pool_shapes(context, pool);
        let affordable: BTreeSet<u32> = maxima
            .range(smallest..)
            .copied()
            .filter(|&max_milli| {
                candidate.accounting.share = Some(ShareRange {
                    min_milli,
                    max_milli,
                });
                check_quota(context, pool, &shapes, &candidate, &demand).is_ok()
            })
            .collect();
        if let Some(&largest) = affordable.last() {
            max_milli = largest;
            maxima = affordable;
        }
    }

    Some(ShareRange {
        min_milli,
        max_milli,
    })
}

/// Returns the rank's share of each kind of GPU in the pool that could hold it.
fn shares_in(context: AdmissionContext<'_>, pool: &PoolName, demand: &RankDemand) -> BTreeSet<u32> {
    pool_shapes(context, pool)
        .into_iter()
        .filter(|(shape, _)| fits(shape, demand, |_| true, 0, 0).is_ok())
        .flat_map(|(shape, _)| &shape.devices)
        .filter(|device| demand.accepts(&device.model))
        .filter(|device| {
            demand.memory_on(device.memory_mib) <= demand.allocatable_memory(device.memory_mib)
        })
        .map(|device| demand.dominant_share_on(device.memory_mib))
        .collect()
}

/// Says what the run counts as, if that can be more than the requested fraction.
pub(super) fn warning(spec: &WorkloadSpec) -> Option<String> {
    let range = spec.accounting.share?;
    let requested_milli = spec
        .gpu_share_milli
        .filter(|milli| *milli < range.max_milli)?;
    let [requested, min, max] =
        [requested_milli, range.min_milli, range.max_milli].map(|milli| gpus(milli.into()));
    let request = format!(
        "{requested} of a GPU with {} MiB of its memory",
        spec.gpu_memory_mib?
    );

    Some(if min == max {
        format!("{request} is counted and charged as {max} GPUs")
    } else {
        format!(
            "{request} is counted and charged as {min} to {max} GPUs, depending on the GPU; until it starts it counts \
             as {max}, unless you choose a larger GPU with --gpu-model"
        )
    })
}

/// Adds to a quota's rejection why it names more GPUs than the user requested.
pub(super) fn explain(mut rejection: Rejection, spec: &WorkloadSpec) -> Rejection {
    if let Some(reason) = warning(spec) {
        rejection.message = format!("{} ({reason})", rejection.message);
    }
    rejection
}
