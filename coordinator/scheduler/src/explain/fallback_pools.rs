//! What a run that names several pools has to say of those after the first: that there is room in one, or
//! why it starts in none.

use super::waiting::{Tier, Waiting};
use platform_spec::PoolName;

/// Why a run waits that has been looked at in its first pool and in each that it falls back on, in
/// their order.
pub fn joined<'a>(
    first: Waiting,
    others: impl Iterator<Item = (&'a PoolName, Waiting)>,
) -> Waiting {
    if first.tier == Tier::NextPlan {
        return first;
    }
    let others: Vec<_> = others.collect();
    let with_room = others
        .iter()
        .position(|(_, there)| there.tier == Tier::NextPlan);
    let told = |others: &[(&PoolName, Waiting)]| -> Vec<String> {
        let told = others.iter().map(|(pool, there)| told(pool, there));
        told.collect()
    };
    let Some(position) = with_room else {
        let mut waiting = first;
        waiting.reasons.extend(told(&others));
        return waiting;
    };
    let (pool, _) = &others[position];
    let mut reasons = vec![first.summary];
    reasons.extend(first.reasons);
    reasons.extend(told(&others[..position]));
    Waiting {
        tier: Tier::NextPlan,
        summary: format!(
            "room is free in pool {pool}; the next plan places it there, after the runs ahead"
        ),
        reasons,
        hint: None,
    }
}

/// Why it does not start there, in one line.
fn told(pool: &PoolName, there: &Waiting) -> String {
    match there.tier {
        Tier::WaitingForCapacity if !there.reasons.is_empty() => {
            format!("pool {pool}: {}", there.reasons.join(", "))
        }
        Tier::WaitingForGang => format!("pool {pool}: {}", there.summary),
        // What quota and readiness say names the pool.
        _ => there.summary.clone(),
    }
}
