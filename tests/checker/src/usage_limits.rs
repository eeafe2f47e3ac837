//! Checks the limits on people, tokens, CPUs and memory, and fair share among a tenant's users.

use crate::Violation;
use crate::quota_tree::QuotaTree;
use coordinator_admission::quotas::Tenant;
use coordinator_core::runs::{Run, RunPhase};
use coordinator_core::state::State;
use coordinator_scheduler::Plan;
use platform_spec::{PoolName, RankPhase, RunId};

/// Ranks of one run that count in a pool.
#[derive(Clone, Copy)]
struct Holding<'a> {
    run: &'a Run,
    pool: &'a PoolName,
    ranks: u64,
    /// What was granted, or for a waiting run the most that it can be granted.
    gpu_milli: u64,
}

impl<'a> Holding<'a> {
    fn all_ranks(run: &'a Run, pool: &'a PoolName) -> Self {
        Self {
            run,
            pool,
            ranks: run.spec.nodes.into(),
            gpu_milli: run.spec.gpu_milli(),
        }
    }

    /// Returns the milli-GPUs that count for the person of `run`.
    fn personal_milli(&self, run: &Run) -> u64 {
        let counts = self.run.spec.serving.is_none() && self.run.person() == run.person();
        if counts { self.gpu_milli } else { 0 }
    }
}

/// Everything that counts towards usage limits at one point of a plan.
pub struct Holdings<'a> {
    state: &'a State,
    held: Vec<Holding<'a>>,
}

impl<'a> Holdings<'a> {
    pub fn of_active_runs(state: &'a State) -> Self {
        let active = state
            .runs()
            .values()
            .filter(|run| run.phase == RunPhase::Active);
        let held = active.filter_map(|run| {
            let ranks = run
                .attempts
                .last()?
                .members
                .iter()
                .filter(|rank| rank.phase != RankPhase::Ended);
            let gpu_milli = ranks
                .clone()
                .flat_map(|rank| &rank.devices)
                .map(|grant| u64::from(grant.share_milli))
                .sum();
            Some(Holding {
                run,
                pool: run.last_pool()?,
                ranks: ranks.count() as u64,
                gpu_milli,
            })
        });
        Self {
            state,
            held: held.collect(),
        }
    }

    /// Returns the most that the planner may have counted: active runs, placements, and every waiting preemptor.
    pub fn upper_bound(state: &'a State, plan: &Plan) -> Self {
        let mut holdings = Self::of_active_runs(state);
        holdings.held.extend(placements(state, plan));

        let preemptors = state
            .runs()
            .values()
            .filter(|run| run.phase == RunPhase::Queued && run.has_claim);
        holdings.held.extend(
            preemptors.filter_map(|run| Some(Holding::all_ranks(run, run.spec.pool.as_ref()?))),
        );
        holdings
    }

    /// Returns the name of a limit that `run` would exceed in `pool`.
    pub fn exceeded(&self, run: &'a Run, pool: &'a PoolName) -> Option<&'static str> {
        if run.spec.is_replacement() {
            return None;
        }
        let request = Holding::all_ranks(run, pool);
        let is_over = |limit: Option<u64>,
                       amount: &dyn Fn(&Holding<'_>) -> u64,
                       counts: &dyn Fn(&Holding<'_>) -> bool| {
            let all = self
                .held
                .iter()
                .filter(|held| counts(held))
                .chain([&request]);
            limit.is_some_and(|limit| amount(&request) > 0 && all.map(amount).sum::<u64>() > limit)
        };

        for token in tokens(run) {
            let limit = self.state.token_gpu_limit_milli(token);
            if is_over(limit, &|held| held.gpu_milli, &|held| {
                tokens(held.run).contains(token)
            }) {
                return Some("GPUs of a token");
            }
        }

        let tree = QuotaTree::new(self.state.tenants(), pool, None);
        for tenant in lineage(self.state, run) {
            let limits = tenant.usage_limits.get(pool).copied().unwrap_or_default();
            let counts = |held: &Holding<'_>| {
                held.pool == pool && tree.is_below(&held.run.tenant, &tenant.name)
            };
            if is_over(
                limits.per_user_gpu_milli,
                &|held| held.personal_milli(run),
                &counts,
            ) {
                return Some("GPUs per user");
            }
            if is_over(
                limits.cpu_milli,
                &|held| held.ranks * held.run.spec.cpu_milli.unwrap_or(0),
                &counts,
            ) {
                return Some("CPUs");
            }
            if is_over(
                limits.memory_mib,
                &|held| held.ranks * held.run.spec.memory_mib.unwrap_or(0),
                &counts,
            ) {
                return Some("memory");
            }
        }
        None
    }
}

/// Checks that each placement and preemptor fits next to those before it, and that no run at a limit reserves nodes.
pub fn check(state: &State, plan: &Plan, violations: &mut Vec<Violation>) {
    let mut holdings = Holdings::of_active_runs(state);
    let in_first_pool = |id: RunId| {
        let run = state.runs().get(&id)?;
        Some(Holding::all_ranks(run, run.spec.pool.as_ref()?))
    };

    for reserved in plan
        .reservations
        .iter()
        .filter_map(|reservation| in_first_pool(reservation.run))
    {
        let limit = holdings.exceeded(reserved.run, reserved.pool);
        violations.extend(limit.map(|limit| Violation::OverUsageLimit {
            run: reserved.run.id,
            limit,
        }));
    }

    let mut preemptors: Vec<RunId> = plan
        .preemptions
        .iter()
        .map(|preemption| preemption.claimant)
        .collect();
    preemptors.dedup();
    for next in placements(state, plan)
        .into_iter()
        .chain(preemptors.into_iter().filter_map(in_first_pool))
    {
        let limit = holdings.exceeded(next.run, next.pool);
        violations.extend(limit.map(|limit| Violation::OverUsageLimit {
            run: next.run.id,
            limit,
        }));
        holdings.held.push(next);
    }
}

/// Returns whether fair share among users puts `waiting` before `placed`, or `None` if it does not decide their order.
/// Between people with equally many GPUs, either order is accepted.
pub fn is_ahead_by_share(
    state: &State,
    plan: &Plan,
    pool: &PoolName,
    waiting: &Run,
    placed: &Run,
) -> Option<bool> {
    let mut limits = lineage(state, waiting).filter_map(|tenant| tenant.usage_limits.get(pool));
    if !limits.any(|limits| limits.user_fair_share) {
        return None;
    }
    let counts = |run: &Run| Holding::all_ranks(run, pool).personal_milli(run) > 0;
    if !counts(waiting) || !counts(placed) {
        return Some(false);
    }
    if waiting.person() == placed.person() {
        return None;
    }

    let mut held = Holdings::of_active_runs(state).held;
    held.extend(
        placements(state, plan)
            .into_iter()
            .take_while(|earlier| earlier.run.id != placed.id),
    );
    let tree = QuotaTree::new(state.tenants(), pool, None);
    held.retain(|held| held.pool == pool && tree.is_below(&held.run.tenant, &waiting.tenant));

    let used_milli = |run: &Run| {
        held.iter()
            .map(|held| held.personal_milli(run))
            .sum::<u64>()
    };
    Some(used_milli(waiting) < used_milli(placed))
}

fn placements<'a>(state: &'a State, plan: &Plan) -> Vec<Holding<'a>> {
    let placed = plan.placements.iter().filter_map(|placement| {
        let node = state.nodes().get(&placement.members.first()?.node)?;
        Some(Holding::all_ranks(
            state.runs().get(&placement.run)?,
            &node.description.pool,
        ))
    });
    placed.collect()
}

fn lineage<'a>(state: &'a State, run: &Run) -> impl Iterator<Item = &'a Tenant> {
    std::iter::successors(state.tenants().get(&run.tenant), |tenant| {
        state.tenants().get(tenant.parent.as_ref()?)
    })
}

fn tokens(run: &Run) -> &[String] {
    run.spec
        .spender
        .as_ref()
        .map_or(&[], |spender| &spender.limited_tokens)
}
