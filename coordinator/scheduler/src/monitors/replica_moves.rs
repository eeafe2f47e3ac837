//! Decides when replicas move so that a run within its quota can start, and when such a move has failed.
//!
//! Replicas move only if preemption alone makes no room, and if their replacements fit on other nodes.

use crate::candidates::nodes_of;
use crate::fit::fits_without;
use crate::placement::{Gang, Inventory, Placer};
use crate::preemption::{ObstacleSearch, Obstacles, guaranteed_demands};
use coordinator_admission::quotas::{self, LimitKind, QuotaStatus};
use coordinator_admission::releases::Goal;
use coordinator_core::commands::{self, Command, MoveFailure};
use coordinator_core::deployments::{Release, ReplicaMove};
use coordinator_core::nodes::Node;
use coordinator_core::queues::{PlannedStarts, QueueCursor, ShapeQueue};
use coordinator_core::quotas::CommittedQuota;
use coordinator_core::runs::{Run, RunPhase};
use coordinator_core::state::State;
use platform_spec::{NodeName, PoolName, Precedence, RankDemand, RunId, TenantName};
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

/// How long a run waits before replicas move for it.
const MIN_WAIT_US: u64 = 5_000_000;
/// How long a move may be without a replica that starts or a run that stops. It covers a step of a rolling update.
const STUCK_US: u64 = 15_000_000;
/// The longest time for which a move keeps nodes idle. A large model needs many minutes to load.
const MAX_MOVE_US: u64 = 3_600_000_000;
const MAX_CRASHES: u32 = 2;
/// Each search reads the whole pool, so the waiting runs take turns.
const SEARCHES_PER_SECOND: usize = 2;
/// Maximum sets of nodes tried for one run.
const MAX_CHOICES: usize = 8;

pub(super) fn due_commands(state: &State, now_us: u64) -> Vec<Command> {
    let mut due = Vec::new();
    for (pool, tenants) in state.queues().pools() {
        if let Some(active) = state.replica_move(pool) {
            let abandon = |cause| {
                Command::AbandonMove(commands::AbandonMove {
                    run: active.run,
                    cause,
                })
            };
            due.extend(failure(state, active, now_us).map(abandon));
            continue;
        }

        let movable = movable_replicas(state, pool, now_us);
        // Provisioned nodes are not shared, so a move would free none.
        if movable.is_empty() || state.provisioning(pool).is_some() {
            continue;
        }
        let heads = tenants
            .values()
            .flat_map(|queues| queues.values())
            .filter_map(|queue| first_within_limits(state, pool, queue));
        let waiting: Vec<(&Run, RankDemand)> = heads
            .filter(|run| may_move_replicas(state, run, now_us))
            .flat_map(|run| {
                guaranteed_demands(state, run)
                    .into_iter()
                    .map(move |demand| (run, demand))
            })
            .collect();

        let turn = (now_us / 1_000_000) as usize * SEARCHES_PER_SECOND % waiting.len().max(1);
        let mut examined = waiting[turn..]
            .iter()
            .chain(&waiting[..turn])
            .take(SEARCHES_PER_SECOND);
        due.extend(
            examined.find_map(|(run, demand)| find_move(state, run, demand, &movable, now_us)),
        );
    }
    due
}

/// Returns the run of `queue` that the planner would start next.
fn first_within_limits<'a>(
    state: &'a State,
    pool: &PoolName,
    queue: &ShapeQueue,
) -> Option<&'a Run> {
    let mut cursor = QueueCursor::new(std::iter::once(queue));
    loop {
        let run = state
            .runs()
            .get(&cursor.peek(&PlannedStarts::default())?.run())?;
        match state.exceeded_usage_limit(run, pool) {
            None => return Some(run),
            Some(limit) if limit.excess.kind == LimitKind::UserGpus => cursor.skip_user(),
            Some(_) => return None,
        }
    }
}

fn movable_replicas(state: &State, pool: &PoolName, now_us: u64) -> BTreeSet<RunId> {
    let is_movable = |release: &&Release| {
        let replica = release.runs.first().and_then(|id| state.runs().get(id));
        replica.is_some_and(|run| {
            run.last_pool() == Some(pool) && state.deployment_if_movable(run, now_us).is_some()
        })
    };
    let releases = state
        .deployments()
        .values()
        .flat_map(|deployment| deployment.releases.values());
    releases
        .filter(is_movable)
        .flat_map(|release| &release.runs)
        .copied()
        .collect()
}

fn may_move_replicas(state: &State, run: &Run, now_us: u64) -> bool {
    // A rollout makes its own room with a rolling update.
    run.waiting_since_us().saturating_add(MIN_WAIT_US) <= now_us
        && run.spec.precedence() != Some(Precedence::Rollout)
        && !(run.has_claim && state.has_stopping_victims(run.id))
}

fn find_move(
    state: &State,
    run: &Run,
    demand: &RankDemand,
    movable: &BTreeSet<RunId>,
    now_us: u64,
) -> Option<Command> {
    let pool = run.spec.pool.as_ref()?;
    let is_movable = |run: &Run| movable.contains(&run.id);
    let search = ObstacleSearch {
        state,
        run,
        demand,
        is_movable: &is_movable,
        now_us,
    };

    // Most searches end here, without reading the rest of the pool.
    let hosts: BTreeSet<&NodeName> = movable
        .iter()
        .filter_map(|id| state.runs().get(id))
        .flat_map(nodes_of)
        .collect();
    let easiest = search.rank(hosts.into_iter().filter_map(|name| state.nodes().get(name)));
    if !easiest.first()?.fixed.is_empty() {
        return None;
    }

    let ranked = search.rank(state.nodes().values());
    for skipped in 0..MAX_CHOICES {
        let chosen = search.for_all_ranks(ranked.get(skipped..)?)?;
        if !is_clearable(&chosen) {
            continue;
        }
        let mut replicas: Vec<&Run> = chosen
            .iter()
            .flat_map(|obstacles| &obstacles.movable)
            .copied()
            .collect();
        if replicas.is_empty() {
            return None;
        }

        replicas.sort_by_key(|replica| Reverse(replica.held_milli()));
        let nodes: Vec<NodeName> = chosen
            .iter()
            .map(|obstacles| obstacles.node.description.name.clone())
            .collect();
        let mut room = SpareRoom::outside(state, pool, &nodes, now_us);
        if replicas.iter().all(|replica| room.take(replica)) {
            let replicas = replicas.iter().map(|replica| replica.id).collect();
            return Some(Command::MoveReplicas(commands::MoveReplicas {
                run: run.id,
                nodes,
                replicas,
            }));
        }
    }
    None
}

fn is_clearable(nodes: &[Obstacles<'_>]) -> bool {
    nodes.iter().all(|obstacles| obstacles.fixed.is_empty())
}

/// Predicts whether replacements start on the nodes that a move leaves open.
struct SpareRoom<'a> {
    state: &'a State,
    pool: &'a PoolName,
    nodes: Vec<&'a Node>,
    inventory: Inventory,
    preempted: BTreeSet<RunId>,
    now_us: u64,
}

impl<'a> SpareRoom<'a> {
    fn outside(state: &'a State, pool: &'a PoolName, vacated: &[NodeName], now_us: u64) -> Self {
        let is_open = |node: &&Node| {
            node.is_ready()
                && node.description.pool == *pool
                && !vacated.contains(&node.description.name)
        };
        let nodes: Vec<&Node> = state.nodes().values().filter(is_open).collect();
        let inventory = Inventory::of_nodes(pool, nodes.iter().copied());
        Self {
            state,
            pool,
            nodes,
            inventory,
            preempted: BTreeSet::new(),
            now_us,
        }
    }

    fn take(&mut self, replica: &Run) -> bool {
        let state = self.state;
        let Some(release) = state.release_of_replica(replica) else {
            return false;
        };

        let is_production = release.goal == Goal::Production;
        // At full quota, one of several replicas stops first and so frees quota for its replacement.
        let can_stop_first = release.runs.len() > 1;
        let gets_first_call = is_production
            && (can_stop_first || CommittedQuota::without(state, |_| false).try_add(replica, 1));

        let milli = replica.spec.gpu_milli();
        let freed_milli = if can_stop_first { milli } else { 0 };
        let used = |name: &TenantName| {
            let own_milli = if state.is_in_subtree(&replica.tenant, name) {
                freed_milli
            } else {
                0
            };
            state.used_milli(name, self.pool).saturating_sub(own_milli)
        };
        let may_start =
            match quotas::quota_status(state.tenants(), self.pool, &replica.tenant, milli, used) {
                QuotaStatus::Guaranteed => true,
                QuotaStatus::Borrows { .. } => is_production,
                QuotaStatus::OverLimit { .. } => gets_first_call,
            };

        // A staged replica preempts like any other run.
        let may_preempt = gets_first_call || !is_production;
        let demand = state.demand_in(self.pool, &replica.spec);
        may_start
            && (self.take_idle(replica, &demand)
                || may_preempt
                    && self.take_by_preemption(&replacement_of(replica, release.goal), &demand))
    }

    fn take_idle(&mut self, replica: &Run, demand: &RankDemand) -> bool {
        Placer::new(self.state, self.now_us)
            .take(&mut self.inventory, replica, demand, Gang::from(1))
            .is_some()
    }

    fn take_by_preemption(&mut self, replacement: &Run, demand: &RankDemand) -> bool {
        let state = self.state;

        for position in 0..self.nodes.len() {
            let node = self.nodes[position];
            let victims: Vec<&Run> = node
                .members
                .iter()
                .filter_map(|key| state.runs().get(&key.run))
                .filter(|run| run.spec.serving.is_none())
                .filter(|run| {
                    state
                        .preemption_reason_with(
                            (replacement, demand),
                            run,
                            self.now_us,
                            |_, _| 0,
                            |_, _| 0,
                        )
                        .is_some()
                })
                .collect();
            if !fits_without(node, demand, &victims) {
                continue;
            }

            for victim in victims {
                if self.preempted.insert(victim.id) {
                    victim
                        .live_ranks()
                        .for_each(|rank| self.inventory.release(rank));
                }
                if self.take_idle(replacement, demand) {
                    return true;
                }
            }
        }
        false
    }
}

/// Returns the run that would replace `replica` within the quota. The replica's own precedence dates from its start,
/// which may have been in staging or before an upgrade.
fn replacement_of(replica: &Run, goal: Goal) -> Run {
    let mut replacement = replica.clone();
    let spec = Arc::make_mut(&mut replacement.spec);
    spec.preemptible = false;
    if let Some(serving) = &mut spec.serving {
        serving.precedence = (goal == Goal::Production).then_some(Precedence::Recovery);
    }
    replacement
}

fn failure(state: &State, active: &ReplicaMove, now_us: u64) -> Option<MoveFailure> {
    if active.since_us.saturating_add(MAX_MOVE_US) <= now_us
        || lacks_replacement(state, active, now_us)
    {
        return Some(MoveFailure::NoReplacement);
    }

    let run = state.runs().get(&active.run)?;
    let is_movable = |run: &Run| active.replicas.contains_key(&run.id);
    let will_fit = |demand: &RankDemand| {
        let search = ObstacleSearch {
            state,
            run,
            demand,
            is_movable: &is_movable,
            now_us,
        };
        let ranked = search.rank(
            active
                .nodes
                .iter()
                .filter_map(|name| state.nodes().get(name)),
        );
        search
            .for_all_ranks(&ranked)
            .is_some_and(|chosen| is_clearable(&chosen))
    };

    // While replicas of the run's own tenant overlap with their replacements, they use the quota that it needs.
    let has_left = |id: &RunId| state.runs().get(id).is_none_or(Run::is_ended);
    let demands = if active.replicas.keys().all(has_left) {
        guaranteed_demands(state, run)
    } else if active
        .replicas
        .keys()
        .filter_map(|id| state.runs().get(id))
        .any(|replica| replica.tenant == run.tenant)
    {
        return None;
    } else {
        state.demand_variants(&run.spec)
    };
    (!demands.iter().any(will_fit)).then_some(MoveFailure::RunIsBlocked)
}

fn lacks_replacement(state: &State, active: &ReplicaMove, now_us: u64) -> bool {
    let left_us = active
        .replicas
        .keys()
        .filter_map(|id| state.runs().get(id)?.last_attempt()?.ended_us);
    let mut progress_us = left_us.max().unwrap_or(active.since_us);
    let mut is_waiting = false;
    for release in state.moved_releases(active) {
        // A release that has given up a replica first gets a try on its old node.
        let is_short = state.ready_replicas(release) < release.replicas;
        if release.unready_ends >= MAX_CRASHES + u32::from(is_short) {
            return true;
        }
        for run in release.runs.iter().filter_map(|id| state.runs().get(id)) {
            let is_back = run.submitted_us >= active.since_us
                && run
                    .live_ranks()
                    .any(|rank| active.nodes.contains(&rank.node));
            if is_back {
                return true;
            }

            let is_queued = run.phase == RunPhase::Queued;
            let is_changing = if is_queued {
                state.is_held(run) || state.has_stopping_victims(run.id)
            } else {
                !state.is_replica_ready(run.id)
            };
            let ready_us = run
                .live_ranks()
                .find_map(|rank| rank.ready_us)
                .unwrap_or(run.submitted_us);
            progress_us = progress_us.max(if is_changing { now_us } else { ready_us });
            is_waiting |= is_queued || active.replicas.contains_key(&run.id);
        }
    }
    is_waiting && progress_us.saturating_add(STUCK_US) <= now_us
}
