//! Stops old replicas when nothing else makes room for a rollout, a rollback, a restart or a drain.
//!
//! By then the planner has tried idle GPUs, borrowing and preemption. A replica is stopped only if the new one would
//! fit without it, and the next only once the lost capacity serves again. At least half of the ready replicas stay.

use crate::explain::replica_status;
use crate::fit::fits_without;
use coordinator_admission::runs::min_memory_mib;
use coordinator_core::commands::{self, Command};
use coordinator_core::deployments::{Deployment, FINAL_STEP_PERCENT, Release, ReleasePhase};
use coordinator_core::nodes::Node;
use coordinator_core::quotas::CommittedQuota;
use coordinator_core::runs::{Rank, Run, RunPhase};
use coordinator_core::state::State;
use platform_spec::{PoolName, Precedence, RankDemand, RunId, TenantName};
use std::collections::BTreeSet;

/// How long the planner gets to find room in another way.
const BLOCKED_US: u64 = 3_000_000;
/// How long a rollout without room may keep production short.
const STUCK_US: u64 = 30_000_000;

pub(super) fn next_step(state: &State, deployment: &Deployment, now_us: u64) -> Option<Command> {
    let releases = || deployment.releases.values();
    let mut all = releases().flat_map(|release| runs(state, &release.runs));
    if all.any(|run| run.phase == RunPhase::Active && run.stop_reason().is_some()) {
        return None;
    }

    releases()
        .filter(|release| !release.phase.is_ended())
        .find_map(|release| {
            let blocked = blocked_run(state, release, now_us)
                .filter(|run| !state.is_budget_blocked(&run.tenant, &run.spec))?;
            replace_outgoing(state, deployment, release, blocked)
                .or_else(|| displace_production(state, deployment, release, blocked))
        })
}

/// Ends a rollout that did not get the room that production gave up, or that holds the room that production needs.
pub(super) fn end_if_stuck(state: &State, deployment: &Deployment, now_us: u64) -> Option<Command> {
    let since_us = now_us.checked_sub(STUCK_US)?;
    deployment
        .outage
        .filter(|outage| outage.since_us <= since_us)?;
    let old = deployment.production_release()?;

    let mut successors = deployment
        .releases
        .values()
        .filter(|new| deployment.is_successor(new));
    successors.find_map(|new| {
        // A staged version waits for production to return, because its canary needs a baseline.
        let blocked = blocked_run(state, new, since_us).or_else(|| {
            blocked_run(state, old, since_us).filter(|_| new.phase == ReleasePhase::Staged)
        })?;
        let placed: Vec<&Run> = runs(state, &new.runs)
            .filter(|run| run.phase == RunPhase::Active)
            .collect();

        let freed_us = new.rolling_update.and_then(|update| update.freed_us);
        let missed_room = freed_us.is_some_and(|at_us| at_us <= since_us)
            && placed.len() < deployment.owed_replicas(new).max(1) as usize;
        let holds_room = !placed.is_empty()
            && !old.is_crash_looping()
            && blocked_run(state, old, since_us)
                .and_then(|run| RoomCheck::new(state, run))
                .is_some_and(|room| room.fits_without(&placed));

        (missed_room || holds_room).then(|| {
            Command::EndStuckRollout(commands::EndStuckRollout {
                model: deployment.model.clone(),
                version: new.spec.request.version,
                cause: replica_status(state, blocked),
            })
        })
    })
}

fn runs<'a>(
    state: &'a State,
    ids: impl IntoIterator<Item = &'a RunId>,
) -> impl Iterator<Item = &'a Run> {
    ids.into_iter().filter_map(|id| state.runs().get(id))
}

/// Returns a run of the release that finds no room, provided that no other is still on its way to being ready.
fn blocked_run<'a>(state: &'a State, release: &'a Release, now_us: u64) -> Option<&'a Run> {
    let is_blocked = |run: &&Run| {
        let since_us = run.waiting_since_us().max(run.held_until_us.unwrap_or(0));
        state.queues().contains(run)
            && since_us.saturating_add(BLOCKED_US) <= now_us
            && !state.has_stopping_victims(run.id)
    };
    let unready: Vec<&Run> = runs(state, release.validation.iter().chain(&release.runs))
        .filter(|run| !run.is_ended() && !state.is_replica_ready(run.id))
        .collect();

    let first = *unready.first()?;
    unready.iter().all(is_blocked).then_some(first)
}

fn replace_outgoing(
    state: &State,
    deployment: &Deployment,
    release: &Release,
    blocked: &Run,
) -> Option<Command> {
    let outgoing = state.replica_sets(release).outgoing;
    let ready = state.ready_replicas(release);
    let needed = deployment
        .desired_replicas(release)
        .min(release.established_replicas.unwrap_or(u32::MAX));
    // The only replica serves until a drain's deadline. A user who restarts it has accepted the gap.
    let accepts_gap = release.replicas == 1 && release.restart_before.is_some();
    if outgoing.is_empty() || ready < needed || (ready == 1 && !accepts_gap) {
        return None;
    }

    let room = RoomCheck::new(state, blocked)?;
    let run = runs(state, &outgoing).find(|run| room.fits_without(&[run]))?;
    Some(Command::ReplaceReplica(commands::ReplaceReplica {
        model: deployment.model.clone(),
        version: release.spec.request.version,
        run: run.id,
        reason: format!("it makes room for its replacement, {}", blocked.id),
    }))
}

fn displace_production(
    state: &State,
    deployment: &Deployment,
    new: &Release,
    blocked: &Run,
) -> Option<Command> {
    let old = deployment.production_release()?;
    if !deployment.is_successor(new) || new.is_paused || !blocked.spec.is_replacement() {
        return None;
    }
    // Two rollouts must not both take replicas from production.
    if new.rolling_update.is_none()
        && deployment
            .releases
            .values()
            .any(|other| other.rolling_update.is_some())
    {
        return None;
    }

    let old_ready = state.ready_replicas(old);
    let new_ready = state.ready_replicas(new);
    // Production gives up no more than the canary needs, until that has passed.
    let has_canary = new_ready > 0 && new.canary_percent != FINAL_STEP_PERCENT;
    if has_canary && new.rolling_update.is_some() {
        return None;
    }

    let old_replicas = old.established_replicas?;
    // A replica that is only starting again keeps its place.
    let is_recovering =
        old_ready < old_replicas.min(deployment.desired_replicas(old)) && !old.is_crash_looping();
    if is_recovering && !new.is_rollback && new.canary_percent != FINAL_STEP_PERCENT {
        return None;
    }

    let has_full_capacity =
        new_ready * old_replicas >= old_replicas.saturating_sub(old_ready) * new.replicas;
    let max_ready = match old_ready + new_ready {
        // Going back from a bad version is worth a gap. An untried version is not.
        1 if new.is_rollback && old_replicas == 1 => 1,
        ready if has_full_capacity => ready / 2,
        _ => 0,
    };
    let stop = fewest_to_stop(state, old, blocked, max_ready as usize)?;

    Some(Command::MakeRoom(commands::MakeRoom {
        model: deployment.model.clone(),
        version: new.spec.request.version,
        stop: if has_canary { Vec::new() } else { stop },
        ready: old_ready + new_ready,
    }))
}

/// Returns replicas of `old` without which `blocked` fits, with at most `max_ready` ready ones among them.
fn fewest_to_stop(
    state: &State,
    old: &Release,
    blocked: &Run,
    max_ready: usize,
) -> Option<Vec<RunId>> {
    let room = RoomCheck::new(state, blocked)?;
    let mut replicas: Vec<&Run> = runs(state, &old.runs).collect();
    // Neighbours in this order share a node, which a larger replica needs.
    replicas.sort_by_key(|run| {
        (
            state.is_replica_ready(run.id),
            run.live_ranks().next().map(|rank| &rank.node),
        )
    });

    // A waiting replica of the old version would take the freed place, so all of them go too.
    let (waiting, placed): (Vec<&Run>, Vec<&Run>) = replicas
        .into_iter()
        .partition(|run| run.phase == RunPhase::Queued);
    let none: &[&Run] = &[];
    let group = std::iter::once(none)
        .filter(|_| !waiting.is_empty())
        .chain((1..=placed.len()).flat_map(|size| placed.windows(size)))
        .filter(|group| {
            group
                .iter()
                .filter(|run| state.is_replica_ready(run.id))
                .count()
                <= max_ready
        })
        .find(|group| room.fits_without(group))?;
    Some(waiting.iter().chain(group).map(|run| run.id).collect())
}

/// Predicts whether a blocked run starts once some replicas have stopped.
struct RoomCheck<'a> {
    state: &'a State,
    run: &'a Run,
    pool: &'a PoolName,
    demand: RankDemand,
    /// Tenants whose runs it may preempt once it has first call.
    preemptible: BTreeSet<&'a TenantName>,
    /// A node that fits the run even if no replica stops.
    spare_node: Option<&'a Node>,
}

impl<'a> RoomCheck<'a> {
    fn new(state: &'a State, run: &'a Run) -> Option<Self> {
        let pool = run.spec.pool.as_ref()?;
        let demand = state.demand_in(pool, &run.spec);

        let mut with_quota = run.clone();
        std::sync::Arc::make_mut(&mut with_quota.spec).preemptible = false;
        let tenants = state
            .preemptible_runs(pool)
            .into_iter()
            .flatten()
            .map(|(tenant, _)| tenant);
        let preemptible = tenants
            .filter(|_| with_quota.spec.has_first_call())
            .filter(|tenant| {
                **tenant == run.tenant || state.can_reclaim_from(&with_quota, &demand, tenant)
            })
            .collect();

        let mut check = Self {
            state,
            run,
            pool,
            demand,
            preemptible,
            spare_node: None,
        };
        check.spare_node = state
            .nodes()
            .values()
            .find(|node| check.fits_node(node, &[]));
        Some(check)
    }

    fn fits_without(&self, replicas: &[&Run]) -> bool {
        let ranks = || replicas.iter().flat_map(|run| run.live_ranks());
        let mut freed_nodes = ranks().filter_map(|rank| self.state.nodes().get(&rank.node));
        let Some(node) = self
            .spare_node
            .or_else(|| freed_nodes.find(|node| self.fits_node(node, replicas)))
        else {
            return false;
        };

        let needed_mib = min_memory_mib(
            [node.description.as_ref()].into_iter(),
            &self.run.spec,
            &self.demand,
        );
        let added_mib = needed_mib.saturating_sub(ranks().map(Rank::gpu_memory_mib).sum());
        let is_gone = |run: &Run| replicas.iter().any(|replica| replica.id == run.id);
        let mut committed = CommittedQuota::without(self.state, is_gone);
        for rival in self.rivals() {
            let demand = self.state.demand_in(self.pool, &rival.spec);
            if committed.try_add(rival, 1) && fits_without(node, &demand, replicas) {
                return false;
            }
        }

        self.state
            .exceeded_memory_cap(&self.run.spec, added_mib, |_| 0)
            .is_none()
            && committed.try_add(self.run, 1)
    }

    /// Returns the waiting replicas of other deployments that would get a freed place first.
    fn rivals(&self) -> impl Iterator<Item = &'a Run> {
        let others = self
            .state
            .deployments()
            .values()
            .filter_map(Deployment::production_release);
        others
            .flat_map(|release| runs(self.state, &release.runs))
            .filter(|run| {
                run.phase == RunPhase::Queued
                    && run.spec.precedence() == Some(Precedence::Recovery)
                    && run.spec.pool == self.run.spec.pool
                    && run.spec.model != self.run.spec.model
                    && run.id < self.run.id
            })
    }

    fn fits_node(&self, node: &Node, replicas: &[&Run]) -> bool {
        let is_vacated = self
            .state
            .nodes_closed_by_move(self.run, self.pool)
            .contains(&node.description.name);
        if is_vacated || !node.is_ready() || node.description.pool != *self.pool {
            return false;
        }

        let mut gone: Vec<&Run> = runs(self.state, node.members.iter().map(|key| &key.run))
            .filter(|run| {
                run.can_be_preempted()
                    && run.spec.serving.is_none()
                    && self.preemptible.contains(&run.tenant)
            })
            .collect();
        gone.extend(replicas);
        let open = self
            .state
            .node_as_seen_by(node, self.run, self.state.time_us());
        open.is_some_and(|node| fits_without(&node, &self.demand, &gone))
    }
}
