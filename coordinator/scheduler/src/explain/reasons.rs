//! Builds a wait explanation: its category, node counts by missing resource, and a hint.

use super::advance_reservations::ClosedReservations;
use super::usage_limits::{self, submitted_by};
use super::waiting::{WaitKind, WaitReason};
use super::{data, fallback_pools, guarantee, missing_nodes, order, provisioned, reserved};
use crate::fit::explain_now;
use coordinator_admission::gpus;
use coordinator_admission::quotas::{self, QuotaDimension, QuotaStatus};
use coordinator_admission::runs::{Shortfall, min_memory_mib};
use coordinator_core::nodes::Node;
use coordinator_core::reservations::Applicant;
use coordinator_core::runs::{Run, RunPhase};
use coordinator_core::state::State;
use platform_spec::{PoolName, RankDemand, TenantName, WorkloadSpec};
use std::collections::BTreeMap;

/// Explains why `run` is waiting.
pub fn explain(state: &State, run: &Run) -> WaitReason {
    if run.phase == RunPhase::Held
        && let Some(held) = super::held::explain(state, run)
    {
        return held;
    }
    if let Some(waiting) = provisioned::waiting_for_host(state, run) {
        return waiting;
    }
    if run.phase != RunPhase::Queued {
        let (summary, hint) = match (
            run.phase == RunPhase::Active,
            explain_unreachable(state, run),
        ) {
            (true, Some((summary, hint))) => (summary, Some(hint)),
            (true, None) => ("the run is active".to_owned(), None),
            (false, _) => ("it has ended".to_owned(), None),
        };
        return WaitReason {
            tier: WaitKind::NotWaiting,
            summary,
            reasons: Vec::new(),
            hint,
        };
    }
    if let Some(waiting) =
        held(state, run, state.time_us()).or_else(|| data::waiting_for_data(state, run))
    {
        return waiting;
    }
    let victims: Vec<String> = state
        .stopping_runs()
        .filter(|other| {
            let reason = other.stop_reason();
            let preemptor = reason.and_then(|reason| state.waiting_preemptor(reason));
            preemptor.is_some_and(|preemptor| preemptor.id == run.id)
        })
        .map(|other| other.id.to_string())
        .collect();
    if !victims.is_empty() {
        return WaitReason {
            tier: WaitKind::WaitingForPreempted,
            summary: format!(
                "{} {} being preempted for this run, with a grace period to save work",
                victims.join(", "),
                if victims.len() == 1 { "is" } else { "are" }
            ),
            reasons: match &run.spec.pool {
                Some(pool) if !run.spec.fallback_pools.is_empty() => vec![format!(
                    "capacity is being freed in pool {pool}, so fallback pools are not used"
                )],
                _ => Vec::new(),
            },
            hint: None,
        };
    }
    let mut waiting = explain_spec(state, &submitted_by(&run.spec, &run.user), &run.tenant);
    waiting.reasons.extend(order::describe(state, run));
    waiting
        .reasons
        .extend(usage_limits::describe_fair_share(state, run));
    if let Some(moving) = guarantee::explain_move(state, run, &mut waiting.reasons) {
        return moving;
    }
    if matches!(
        waiting.tier,
        WaitKind::WaitingForCapacity | WaitKind::WaitingForGang
    ) {
        waiting.reasons.extend(
            guarantee::describe_obstacles(state, run).or_else(|| describe_victims(state, run)),
        );
        if run
            .spec
            .pools()
            .any(|pool| state.provisioning(pool).is_some())
        {
            let note = "start times do not include the wait in the host cluster's queue";
            waiting.reasons.push(note.to_owned());
        }
    }
    reserved::explain(state, run, waiting)
}

/// Returns a summary and hint if the run is continuing on an unreachable node.
fn explain_unreachable(state: &State, run: &Run) -> Option<(String, String)> {
    let node = state.lost_nodes_of(run).next()?;
    let summary = format!(
        "node {node} is unreachable; the run is configured to continue there and will not restart elsewhere"
    );
    let hint = format!("if the node is permanently lost: platform nodes give-up {node}");
    Some((summary, hint))
}

/// Explains the run's retry delay or wait for a lost node, if any. `now_us` may be later than the state's time.
pub fn held(state: &State, run: &Run, now_us: u64) -> Option<WaitReason> {
    let reason = run.describe_hold(now_us).filter(|_| state.is_held(run))?;
    let hint = match run.awaited_nodes().first() {
        Some(node) => format!("to start the run elsewhere now: platform nodes give-up {node}"),
        None => format!(
            "check its logs: platform logs {}; or cancel it: platform stop {}",
            run.id, run.id
        ),
    };
    Some(WaitReason {
        tier: WaitKind::Held,
        summary: format!("held: {reason}"),
        reasons: Vec::new(),
        hint: Some(hint),
    })
}

/// Lists the first few runs that `run` may preempt.
fn describe_victims(state: &State, run: &Run) -> Option<String> {
    const MAX_LISTED: usize = 5;
    let holders: Vec<&Run> = state
        .active_runs()
        .filter(|holder| state.preemption_reason(run, holder).is_some())
        .collect();
    if holders.is_empty() || run.spec.precedence().is_some() {
        return None;
    }
    let named: Vec<String> = holders
        .iter()
        .take(MAX_LISTED)
        .map(|holder| holder.id.to_string())
        .collect();
    let more = match holders.len() - named.len() {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    Some(format!(
        "{}{more} may be preempted for this run after running for {} s",
        named.join(", "),
        state.policy().minimum_run_ms / 1000
    ))
}

/// Returns the run's demands (one per GPU model) that quotas allow, or else why the first demand is blocked.
fn allowed_variants(
    state: &State,
    spec: &WorkloadSpec,
    tenant: &TenantName,
    pool: &PoolName,
) -> Result<Vec<RankDemand>, WaitReason> {
    usage_limits::check(state, spec, tenant, pool)?;

    let mut allowed = Vec::new();
    let mut blocked: Option<WaitReason> = None;
    for variant in state.demand_variants(spec) {
        let waits = state
            .dimensions(pool, &variant)
            .find_map(|dimension| quota_wait(state, spec, tenant, dimension));
        match waits {
            None => allowed.push(variant),
            Some(waiting) => match &mut blocked {
                Some(first) if first.summary != waiting.summary => {
                    first.reasons.push(waiting.summary);
                }
                Some(_) => {}
                None => blocked = Some(waiting),
            },
        }
    }
    match blocked {
        Some(waiting) if allowed.is_empty() => Err(waiting),
        _ => Ok(allowed),
    }
}

fn quota_wait(
    state: &State,
    spec: &WorkloadSpec,
    tenant: &TenantName,
    dimension: QuotaDimension<'_>,
) -> Option<WaitReason> {
    let requested = spec.gpu_milli();
    let used = |name: &TenantName| state.used_on(name, dimension);
    let may_exceed = state.may_exceed_quota(tenant, spec, dimension);
    let (tier, summary, hint) = match state.quota_status(tenant, spec, dimension, used) {
        QuotaStatus::Guaranteed => return None,
        QuotaStatus::OverLimit {
            tenant: ancestor,
            used_milli,
            limit_milli,
        } => (
            WaitKind::OverLimit,
            format!(
                "tenant {ancestor} is using {} of its limit of {} GPUs {dimension}, and this run requests {}",
                gpus(used_milli),
                gpus(limit_milli),
                gpus(requested)
            ),
            format!(
                "wait for that tenant's runs to end, or raise the limit: platform quotas set {ancestor} {} \
                 --gpus N --limit M",
                dimension.flags()
            ),
        ),
        QuotaStatus::Borrows { milli, .. } if !may_exceed && spec.serving.is_some() => (
            WaitKind::OverQuota,
            format!(
                "it would exceed the quota of tenant {tenant} {dimension} by {} GPUs",
                gpus(milli)
            ),
            format!(
                "stop other work of the tenant, or ask for more quota; see its use with: platform quotas show {tenant}"
            ),
        ),
        QuotaStatus::Borrows { milli, .. } if !may_exceed => (
            WaitKind::OverQuota,
            format!(
                "the run would borrow {} GPUs {dimension}, but non-preemptible runs cannot borrow{}",
                gpus(milli),
                match state.set_aside_milli(tenant, dimension) {
                    0 => String::new(),
                    milli => format!(
                        "; {} GPUs of the quota are set aside for production",
                        gpus(milli)
                    ),
                }
            ),
            "wait for runs of your tenant to end, or resubmit without --no-preempt".to_owned(),
        ),
        QuotaStatus::Borrows { milli, .. } => {
            let reserved = quotas::withheld_milli(state.tenants(), dimension, tenant, used);
            let idle = state.idle_on(dimension);
            if reserved == 0 || requested.saturating_add(reserved) <= idle {
                return None;
            }
            (
                WaitKind::OverQuota,
                format!(
                    "the run would borrow {} GPUs {dimension}: {} are idle, but lending limits reserve {} of them",
                    gpus(milli),
                    gpus(idle),
                    gpus(reserved.min(idle))
                ),
                format!(
                    "wait for runs of your tenant to end, or check the lending limits: platform quotas list \
                     --pool {}",
                    dimension.pool
                ),
            )
        }
    };
    Some(WaitReason {
        tier,
        summary,
        reasons: Vec::new(),
        hint: Some(hint),
    })
}

/// Increments `fitting` for each alternative demand that fits the node. If none fits, returns what is lacking.
fn fits_any_variant(
    node: &Node,
    variants: &[RankDemand],
    fitting: &mut [usize],
) -> Result<(), Shortfall> {
    let mut closest: Option<Shortfall> = None;
    let mut fits = false;
    for (variant, fitting) in variants.iter().zip(fitting) {
        match explain_now(node, variant) {
            Ok(()) => {
                *fitting += 1;
                fits = true;
            }
            Err(shortfall) => closest = closest.max(Some(shortfall)),
        }
    }
    match closest {
        Some(shortfall) if !fits => Err(shortfall),
        _ => Ok(()),
    }
}

/// Explains why a run with this resolved spec would wait if it were queued now.
pub fn explain_spec(state: &State, spec: &WorkloadSpec, tenant: &TenantName) -> WaitReason {
    if let Some(held) = super::held::explain_spec(state, spec) {
        return held;
    }
    if let Some(rejection) = state.budget_rejection(tenant, spec) {
        return WaitReason {
            tier: WaitKind::OverBudget,
            summary: rejection.message,
            reasons: Vec::new(),
            hint: rejection.hint,
        };
    }
    let others = spec.fallback_pools.iter().map(|pool| {
        let reason = explain_in_pool(state, &spec.in_pool(pool), tenant);
        (pool, reason)
    });
    let waiting = fallback_pools::combine(explain_in_pool(state, spec, tenant), others);
    match missing_nodes::explain(state, spec, tenant) {
        Some(absent) if waiting.tier != WaitKind::NextPlan => WaitReason {
            reasons: waiting.reasons,
            ..absent
        },
        _ => waiting,
    }
}

/// Describes the budget or quota that keeps a queued run out of all its pools, if there is one.
pub fn blocking_limit(state: &State, run: &Run) -> Option<String> {
    if run.phase != RunPhase::Queued {
        return None;
    }
    if let Some(rejection) = state.budget_rejection(&run.tenant, &run.spec) {
        return Some(rejection.message);
    }
    let spec = submitted_by(&run.spec, &run.user);
    let mut first = None;
    for pool in run.spec.pools() {
        let waiting = allowed_variants(state, &spec.in_pool(pool), &run.tenant, pool).err()?;
        first.get_or_insert(waiting.summary);
    }
    first
}

/// Returns the first pool of the resolved `spec` that has capacity for it now, ignoring queue order.
pub fn pool_with_room<'a>(
    state: &State,
    spec: &'a WorkloadSpec,
    tenant: &TenantName,
) -> Option<&'a PoolName> {
    spec.pools()
        .find(|pool| explain_in_pool(state, &spec.in_pool(pool), tenant).tier == WaitKind::NextPlan)
}

/// Explains quota and capacity waits in the spec's first pool.
fn explain_in_pool(state: &State, spec: &WorkloadSpec, tenant: &TenantName) -> WaitReason {
    let pool = spec.pool.clone().unwrap_or_else(PoolName::default_pool);
    let variants = match allowed_variants(state, spec, tenant, &pool) {
        Ok(variants) => variants,
        Err(waiting) => return waiting,
    };
    let demand = state.policy().demand(spec);
    let nodes = state.nodes().values();
    let pool_nodes = nodes.filter(|node| node.description.pool == pool);
    if !state.policy().gpu_memory_cap_sums_mib.is_empty()
        && let min_mib = min_memory_mib(
            pool_nodes.map(|node| node.description.as_ref()),
            spec,
            &demand,
        )
        && let Some(summary) = state.exceeded_memory_cap(spec, min_mib, |_| 0)
    {
        return WaitReason {
            tier: WaitKind::OverCap,
            summary,
            reasons: Vec::new(),
            hint: Some(
                "wait for runs of the same model to end, or request less memory with --gpu-memory"
                    .to_owned(),
            ),
        };
    }

    let closed = ClosedReservations::new(state, Applicant::new(tenant, spec), &pool, &variants);
    if let Some(waiting) = closed.blocking() {
        return waiting;
    }

    let mut counts: BTreeMap<Shortfall, usize> = BTreeMap::new();
    // With per-model quotas all ranks must use one device model, so count fitting nodes per model.
    let mut fitting_by_variant = vec![0_usize; variants.len()];
    let mut total = 0_usize;
    for node in state
        .nodes()
        .values()
        .filter(|node| node.description.pool == pool)
    {
        total += 1;
        let verdict = if node.is_ready() {
            let Some(open) = closed.open_part_of(node) else {
                continue;
            };
            fits_any_variant(&open, &variants, &mut fitting_by_variant)
        } else {
            Err(Shortfall::NotReady)
        };
        match verdict {
            Ok(()) => {}
            Err(shortfall) => *counts.entry(shortfall).or_default() += 1,
        }
    }
    let fitting = fitting_by_variant.into_iter().max().unwrap_or(0);
    if let Some(waiting) = provisioned::explain_capacity(state, &pool, spec, fitting) {
        return waiting;
    }
    let not_ready = counts.get(&Shortfall::NotReady).copied().unwrap_or(0);
    let mut reasons: Vec<String> = counts
        .iter()
        .map(|(shortfall, count)| format!("{count} of {total} nodes: {}", shortfall.description()))
        .collect();
    reasons.extend(closed.reasons());
    if counts.contains_key(&Shortfall::DriverReserve) {
        reasons.push(format!(
            "{} MiB of each shared GPU are reserved for the driver",
            demand.gpu_memory_reserve_mib
        ));
    }
    let pool_nodes = state
        .nodes()
        .values()
        .filter(|node| node.description.pool == pool);
    let withheld = pool_nodes.filter(|node| node.devices.iter().any(|grants| grants.is_withheld));
    if let Some(node) = withheld.clone().next().filter(|_| demand.devices > 0) {
        reasons.push(format!(
            "{} nodes have quarantined GPUs; inspect the first node with: platform nodes show {}",
            withheld.count(),
            node.description.name
        ));
    }
    let ranks = spec.nodes as usize;
    if fitting >= ranks {
        return WaitReason::next_plan(reasons);
    }
    let (tier, summary) = if fitting > 0 {
        (
            WaitKind::WaitingForGang,
            format!("only {fitting} of the {ranks} required nodes have room"),
        )
    } else {
        (
            WaitKind::WaitingForCapacity,
            match demand.gpu_milli() {
                _ if not_ready == total => format!("no node of pool {pool} is ready"),
                0 => format!("no node of pool {pool} has room for this run now"),
                1000 => format!("no node of pool {pool} has room for 1 GPU now"),
                milli => format!(
                    "no node of pool {pool} has room for {} GPUs now",
                    gpus(milli)
                ),
            },
        )
    };
    let hint = if fitting == 0 && not_ready == total {
        format!(
            "check the nodes of pool {pool}: platform nodes list; or try another pool: platform pools list"
        )
    } else if counts.get(&Shortfall::Runtime) == Some(&(total - not_ready))
        && spec.image.is_none()
        && spec.serving.is_none()
    {
        // This happens if the nodes became container-only after the run was admitted.
        format!("nodes of pool {pool} now run only containers: resubmit with --image IMAGE")
    } else {
        format!(
            "see what is using pool {pool}: platform runs list --state running; or try another pool: \
             platform pools list"
        )
    };
    WaitReason {
        tier,
        summary,
        reasons,
        hint: Some(hint),
    }
}
