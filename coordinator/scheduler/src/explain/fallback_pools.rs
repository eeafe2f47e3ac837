//! Explains the wait of a run that has fallback pools.

use super::waiting::{WaitKind, WaitReason};
use platform_spec::PoolName;

/// Combines the explanation for a run's first pool with those for its fallback pools, in order of preference.
pub fn combine<'a>(
    first: WaitReason,
    others: impl Iterator<Item = (&'a PoolName, WaitReason)>,
) -> WaitReason {
    if first.tier == WaitKind::NextPlan {
        return first;
    }
    let others: Vec<_> = others.collect();
    let with_room = others
        .iter()
        .position(|(_, reason)| reason.tier == WaitKind::NextPlan);
    let lines = |others: &[(&PoolName, WaitReason)]| -> Vec<String> {
        let lines = others.iter().map(|(pool, reason)| describe(pool, reason));
        lines.collect()
    };
    let Some(position) = with_room else {
        let mut waiting = first;
        waiting.reasons.extend(lines(&others));
        return waiting;
    };
    let (pool, _) = &others[position];
    let mut reasons = vec![first.summary];
    reasons.extend(first.reasons);
    reasons.extend(lines(&others[..position]));
    WaitReason {
        tier: WaitKind::NextPlan,
        summary: format!(
            "capacity is available in pool {pool}; the next plan will place the run there, after those ahead \
             of it"
        ),
        reasons,
        hint: None,
    }
}

/// Summarizes in one line why the run cannot start in `pool`.
fn describe(pool: &PoolName, reason: &WaitReason) -> String {
    match reason.tier {
        WaitKind::WaitingForCapacity if !reason.reasons.is_empty() => {
            format!("pool {pool}: {}", reason.reasons.join(", "))
        }
        WaitKind::WaitingForGang => format!("pool {pool}: {}", reason.summary),
        // Do not add the pool's name: quota and readiness summaries already include it.
        _ => reason.summary.clone(),
    }
}
