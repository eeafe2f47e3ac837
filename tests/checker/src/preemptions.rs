//! Checks that each preemption is permitted, necessary and respects the minimum run time.

use crate::advance_reservations;
use crate::allocations::Allocations;
use crate::completeness::nodes_reserved_for_others;
use crate::eligibility::{borrows_host_resources, check_quota};
use crate::fit::RankRequest;
use crate::matching::NodeMatching;
use crate::preemptors::PendingPreemptions;
use crate::quota_tree::QuotaTree;
use crate::{Violation, time_sharing};
use coordinator_core::placement::Preemption;
use coordinator_core::runs::{Run, RunPhase};
use coordinator_core::state::State;
use coordinator_scheduler::Plan;
use platform_spec::{NodeName, RunId, TenantName};
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

/// A queued run (the preemptor) and the runs that this plan stops to make room for it (its victims).
struct VictimSet<'a> {
    preemptor: &'a Run,
    victims: BTreeSet<RunId>,
}

/// Checks each of the plan's preemptions in order, then each set of runs that is stopped for the same queued run.
pub fn check(
    state: &State,
    allocations: &Allocations<'_>,
    plan: &Plan,
    pending: &PendingPreemptions<'_>,
    now_us: u64,
    violations: &mut Vec<Violation>,
) {
    let mut groups: Vec<VictimSet<'_>> = Vec::new();
    for preemption in &plan.preemptions {
        let Some((victim, preemptor)) =
            check_well_formed(state, plan, preemption, now_us, violations)
        else {
            continue;
        };
        let stopped: BTreeSet<RunId> = groups
            .iter()
            .flat_map(|group| group.victims.iter().copied())
            .collect();
        if stopped.contains(&victim.id) {
            violations.push(Violation::NotStoppable { run: victim.id });
            continue;
        }
        let others = groups
            .iter()
            .map(|group| group.preemptor)
            .chain(pending.preemptors.values().map(|(run, _)| *run))
            .filter(|other| other.id != preemptor.id);
        let reason = match &preemption.moves_to {
            Some(node) => migration_error(state, allocations, now_us, (preemptor, victim), node),
            None => permission_error(
                state,
                allocations,
                now_us,
                (preemptor, victim),
                others,
                &stopped,
            ),
        };
        if let Some(reason) = reason {
            violations.push(Violation::PreemptionNotPermitted {
                run: victim.id,
                preemptor: preemptor.id,
                reason,
            });
        }
        match groups
            .iter_mut()
            .find(|group| group.preemptor.id == preemptor.id)
        {
            Some(group) => drop(group.victims.insert(victim.id)),
            None => groups.push(VictimSet {
                preemptor,
                victims: BTreeSet::from([victim.id]),
            }),
        }
    }

    // A preemptor needs a place that is still open to it when its victims have exited.
    let allocations = &allocations.clone().for_starts_between(
        now_us,
        now_us.saturating_add(advance_reservations::GRACE_US),
    );
    for position in 0..groups.len() {
        let preemptor = groups[position].preemptor;
        // It is enough if the victims are a valid choice for one of the GPU models that the preemptor accepts.
        let mut found = RankRequest::variants(state, preemptor)
            .into_iter()
            .map(|request| {
                check_victim_set(
                    state,
                    allocations,
                    plan,
                    (&groups, position),
                    &request,
                    pending,
                )
            });
        let first = found.next().unwrap_or_default();
        if !first.is_empty() && found.all(|found| !found.is_empty()) {
            violations.extend(first);
        }
    }
    check_distinct_nodes(state, allocations, &groups, pending, violations);
    violations.extend(check_trial_order(state, allocations, plan, pending, now_us));
}

/// Checks that no worse trial of the same sweep could replace the victim. Covers only plans that do nothing else,
/// because other preemptors, placements and reservations may need the worse trial's node.
fn check_trial_order(
    state: &State,
    allocations: &Allocations<'_>,
    plan: &Plan,
    pending: &PendingPreemptions<'_>,
    now_us: u64,
) -> Option<Violation> {
    let [chosen] = &plan.preemptions[..] else {
        return None;
    };
    let (victim, preemptor) = check_well_formed(state, plan, chosen, now_us, &mut Vec::new())?;
    let trial = victim
        .element
        .as_ref()
        .filter(|one| one.trials_ahead.is_some())?;
    let requests = RankRequest::variants(state, preemptor);
    let is_alone = chosen.moves_to.is_none()
        && plan.placements.is_empty()
        && pending.preemptors.is_empty()
        && nodes_reserved_for_others(preemptor, plan).is_empty();
    let is_worse = |run: &&Run| {
        run.element
            .as_ref()
            .is_some_and(|one| one.array == trial.array && one.trials_ahead > trial.trials_ahead)
    };
    let could_replace = |run: &&Run| {
        let instead = Preemption {
            run: run.id,
            attempt: run.attempts.len() as u32,
            ..chosen.clone()
        };
        let mut problems = Vec::new();
        check_well_formed(state, plan, &instead, now_us, &mut problems);
        let group = [VictimSet {
            preemptor,
            victims: BTreeSet::from([run.id]),
        }];
        problems.is_empty()
            && permission_error(
                state,
                allocations,
                now_us,
                (preemptor, *run),
                std::iter::empty(),
                &BTreeSet::new(),
            )
            .is_none()
            && requests.iter().all(|request| {
                check_victim_set(state, allocations, plan, (&group, 0), request, pending).is_empty()
            })
    };
    let worse = state.runs().values().filter(is_worse).find(could_replace)?;
    is_alone.then_some(Violation::BetterTrialPreempted {
        run: victim.id,
        worse: worse.id,
    })
}

fn check_well_formed<'a>(
    state: &'a State,
    plan: &Plan,
    preemption: &Preemption,
    now_us: u64,
    violations: &mut Vec<Violation>,
) -> Option<(&'a Run, &'a Run)> {
    let preemptor = state.runs().get(&preemption.claimant).filter(|run| {
        let is_placed = plan
            .placements
            .iter()
            .any(|placement| placement.run == run.id);
        run.phase == RunPhase::Queued && !is_placed
    });
    let Some(preemptor) = preemptor else {
        violations.push(Violation::InvalidPreemptor {
            run: preemption.run,
            preemptor: preemption.claimant,
        });
        return None;
    };
    let victim = state.runs().get(&preemption.run).filter(|run| {
        run.phase == RunPhase::Active
            && run.attempts.last().is_some_and(|attempt| {
                attempt.number == preemption.attempt && attempt.stopping.is_none()
            })
    });
    let Some(victim) = victim else {
        violations.push(Violation::NotStoppable {
            run: preemption.run,
        });
        return None;
    };
    let held_in = victim
        .attempts
        .last()
        .and_then(|attempt| state.nodes().get(&attempt.members.first()?.node))
        .map(|node| &node.description.pool);
    if held_in != preemptor.spec.pool.as_ref() {
        violations.push(Violation::OtherPool {
            run: victim.id,
            pool: held_in.cloned(),
            preemptor: preemptor.id,
        });
        return None;
    }
    if !victim.spec.preemptible
        || advance_reservations::is_protected(state, victim, preemptor, now_us)
    {
        violations.push(Violation::Unpreemptible { run: victim.id });
    }
    let placed_us = victim
        .attempts
        .last()
        .map_or(0, |attempt| attempt.placed_us);
    let exempt_until_us =
        placed_us.saturating_add(state.policy().minimum_run_ms.saturating_mul(1000));
    if exempt_until_us > now_us {
        violations.push(Violation::WithinMinRunTime {
            run: victim.id,
            exempt_until_us,
        });
    }
    Some((victim, preemptor))
}

/// Checks a migration. Time-sharing pools may move a single-node run that fits elsewhere, to make room for a larger
/// run.
fn migration_error(
    state: &State,
    allocations: &Allocations<'_>,
    now_us: u64,
    (preemptor, victim): (&Run, &Run),
    to: &NodeName,
) -> Option<String> {
    let (preemptor_request, victim_request) = (
        RankRequest::new(preemptor, state.policy()),
        RankRequest::new(victim, state.policy()),
    );
    let rank_milli = preemptor_request.devices() * preemptor_request.share_milli();
    let reason = if time_sharing::compare_across(state, preemptor, victim, now_us).is_none() {
        "the pool does not migrate runs"
    } else if !time_sharing::may_restart(state, victim) {
        "the victim has no checkpoint"
    } else if victim.spec.nodes > 1 || victim_request.total_milli() >= rank_milli {
        "the victim is not smaller than one rank of the preemptor"
    } else if !victim_request
        .fitting_nodes(state, allocations)
        .contains(&to)
    {
        "the victim does not fit on the target node"
    } else {
        return None;
    };
    Some(reason.to_owned())
}

/// Returns why the preemption is not permitted. Within a tenant, the preemptor's class must allow preemption, and it
/// needs a higher priority or an earlier time-sharing level than the victim. Across tenants, it must be reclaiming its
/// quota or reaching its fair share. With time sharing, it may preempt any borrower at a later level, and none at an
/// earlier level. Stopping runs count as ended, and their preemptors as started.
fn permission_error<'a>(
    state: &State,
    allocations: &Allocations<'_>,
    now_us: u64,
    (preemptor, victim): (&Run, &Run),
    others: impl Iterator<Item = &'a Run>,
    stopped: &BTreeSet<RunId>,
) -> Option<String> {
    if preemptor.tenant == victim.tenant {
        if preemptor.spec.never_preempts {
            return Some("the priority class never preempts within its tenant".to_owned());
        }
        let (preemptor_priority, victim_priority) = (preemptor.spec.priority, victim.spec.priority);
        let may = preemptor_priority > victim_priority
            || preemptor_priority == victim_priority
                && time_sharing::may_restart(state, victim)
                && time_sharing::compare(state, preemptor, victim, now_us) == Some(Ordering::Less);
        return (!may).then(|| {
            format!(
                "preemptor has priority {preemptor_priority}, victim has priority {victim_priority}"
            )
        });
    }
    let pool = preemptor.spec.pool.as_ref()?;
    let tree = QuotaTree::new(state.tenants(), pool, None);
    // Deduplicate: a pending preemptor may get more victims in this plan, but its request counts once.
    let other_preemptors: BTreeMap<RunId, &Run> = others
        .filter(|run| run.spec.pool.as_ref() == Some(pool))
        .map(|run| (run.id, run))
        .collect();
    let leaving: BTreeSet<RunId> = state
        .runs()
        .values()
        .filter(|run| {
            run.phase == RunPhase::Active
                && run
                    .attempts
                    .last()
                    .is_some_and(|attempt| attempt.stopping.is_some())
        })
        .map(|run| run.id)
        .chain(stopped.iter().copied())
        .collect();
    let rest = allocations.without(&leaving);
    let staying = |model: Option<&str>, name: &TenantName| rest.used_milli(name, pool, model);
    // The GPU models that other preemptors will get are unknown, so they count only towards the pool total.
    let with_preemptors = |model: Option<&str>, name: &TenantName| {
        let more = other_preemptors
            .values()
            .filter(|run| model.is_none() && tree.is_below(&run.tenant, name))
            .map(|run| RankRequest::new(run, state.policy()).total_milli());
        staying(model, name) + more.sum::<u64>()
    };
    let (owner, borrower) = (&preemptor.tenant, &victim.tenant);
    let by_level = time_sharing::compare_across(state, preemptor, victim, now_us);
    let mut reason = None;
    for request in RankRequest::variants(state, preemptor) {
        if borrows_host_resources(state, victim, pool)
            && request.devices() > 0
            && check_quota(
                state,
                preemptor,
                &request,
                &rest,
                &with_preemptors,
                &staying,
            ) == Ok(false)
        {
            return None;
        }

        let dimensions = request.dimensions(state);
        let victim_milli = allocations.run_milli(victim.id);
        let is_fair_share = dimensions.iter().all(|by| {
            let holds_model = by.is_none_or(|model| allocations.holds_model(victim.id, model));
            let tree = QuotaTree::new(state.tenants(), pool, *by);
            holds_model
                && tree.is_fair_share(
                    (owner, request.total_milli()),
                    (borrower, victim_milli),
                    &|name| with_preemptors(*by, name),
                    &|name| staying(*by, name),
                    by_level == Some(Ordering::Less) && time_sharing::may_restart(state, victim),
                )
        });
        if preemptor.spec.preemptible && is_fair_share && by_level != Some(Ordering::Greater) {
            return None;
        }
        for by in &dimensions {
            if by.is_some_and(|model| !allocations.holds_model(victim.id, model)) {
                continue;
            }
            let requested = request.total_milli();
            let tree = QuotaTree::new(state.tenants(), pool, *by);
            let denied = tree.reclaim_error(
                owner,
                requested,
                borrower,
                &|name| with_preemptors(*by, name),
                &|name| staying(*by, name),
            );
            let is_within = dimensions.iter().filter(|other| *other != by).all(|other| {
                let tree = QuotaTree::new(state.tenants(), pool, *other);
                tree.stays_within_guarantee(owner, requested, borrower, &|name| {
                    with_preemptors(*other, name)
                })
            });
            match denied {
                None if is_within => return None,
                None => {
                    reason = Some(format!(
                        "{owner} would exceed its guarantee in a quota dimension other than {by:?}"
                    ))
                }
                denied => reason = reason.or(denied),
            }
        }
    }
    reason.or(Some(
        "no acceptable GPU model permits the preemption".to_owned(),
    ))
}

/// Checks that the preempted runs free enough capacity and quota for the queued run, and that none could be spared.
fn check_victim_set(
    state: &State,
    allocations: &Allocations<'_>,
    plan: &Plan,
    (groups, position): (&[VictimSet<'_>], usize),
    request: &RankRequest<'_>,
    pending: &PendingPreemptions<'_>,
) -> Vec<Violation> {
    let mut violations = Vec::new();
    let group = &groups[position];
    let preemptor = group.preemptor;
    let ranks = preemptor.spec.nodes;
    let gone: BTreeSet<RunId> = pending.leaving.union(&group.victims).copied().collect();
    let fitting = request
        .fitting_nodes(state, &allocations.without(&gone))
        .len();
    if fitting < ranks as usize {
        violations.push(Violation::InsufficientVictims {
            preemptor: preemptor.id,
            fitting,
            ranks,
        });
        return violations;
    }
    let before: BTreeSet<RunId> = groups[..position]
        .iter()
        .flat_map(|earlier| earlier.victims.iter().copied())
        .collect();
    let all_gone: BTreeSet<RunId> = gone.union(&before).copied().collect();
    let earlier: Vec<&Run> = groups[..position]
        .iter()
        .map(|group| group.preemptor)
        .collect();
    let candidate = (preemptor, request);
    let reason = quota_error_after(
        state,
        allocations,
        candidate,
        &earlier,
        &all_gone,
        pending,
        &will_hold,
    );
    if let Some(reason) = reason {
        violations.push(Violation::PreemptorOverQuota {
            preemptor: preemptor.id,
            reason,
        });
        return violations;
    }
    // Count the ranks of the other preempting runs, as an upper bound on the nodes that they will occupy.
    let other_ranks: usize = groups
        .iter()
        .map(|group| group.preemptor)
        .chain(pending.preemptors.values().map(|(run, _)| *run))
        .filter(|run| run.id != preemptor.id && run.spec.pool == preemptor.spec.pool)
        .map(|run| run.spec.nodes as usize)
        .sum();
    let reserved = nodes_reserved_for_others(preemptor, plan);
    for victim in &group.victims {
        let others_gone: BTreeSet<RunId> =
            gone.iter().copied().filter(|run| run != victim).collect();
        let mut fitting = request.fitting_nodes(state, &allocations.without(&others_gone));
        fitting.retain(|node| !reserved.contains(node));
        let fitting = fitting.len();
        if fitting < other_ranks + ranks as usize {
            continue;
        }
        let mut all_gone = all_gone.clone();
        all_gone.remove(victim);
        let reason = quota_error_after(
            state,
            allocations,
            candidate,
            &earlier,
            &all_gone,
            pending,
            &may_hold,
        );
        if reason.is_none() {
            violations.push(Violation::UnnecessaryVictim {
                run: *victim,
                preemptor: preemptor.id,
                fitting,
                ranks,
            });
        }
    }
    violations
}

/// Whether a pending preemptor is certain to use this GPU model. Only certain usage can invalidate later preemptions.
fn will_hold(state: &State, run: &Run, model: &str) -> bool {
    let mut variants = RankRequest::variants(state, run).into_iter();
    let first = variants.next();
    variants.next().is_none() && first.is_some_and(|request| request.accepts_model(model))
}

/// Whether a pending preemptor might use this GPU model. If so, a later preemptor is allowed an additional victim.
fn may_hold(state: &State, run: &Run, model: &str) -> bool {
    RankRequest::new(run, state.policy()).accepts_model(model)
}

/// Returns the quota violation that would block the preemptor once the runs in `gone` have ended and earlier preemptors
/// have started. `holds` decides whether an earlier preemptor counts against a GPU model's quota.
fn quota_error_after(
    state: &State,
    allocations: &Allocations<'_>,
    (preemptor, request): (&Run, &RankRequest<'_>),
    earlier: &[&Run],
    gone: &BTreeSet<RunId>,
    pending: &PendingPreemptions<'_>,
    holds: &dyn Fn(&State, &Run, &str) -> bool,
) -> Option<String> {
    let pool = preemptor.spec.pool.as_ref()?;
    let tree = QuotaTree::new(state.tenants(), pool, None);
    let preemptors = pending
        .preemptors
        .values()
        .filter(|(run, _)| run.id != preemptor.id);
    let mut gone = gone.clone();
    gone.extend(
        preemptors
            .clone()
            .flat_map(|(_, victims)| victims.iter().copied()),
    );
    let mut first: BTreeMap<RunId, &Run> = preemptors.map(|(run, _)| (run.id, *run)).collect();
    first.extend(earlier.iter().map(|run| (run.id, *run)));
    let rest = allocations.without(&gone);
    let requested = |run: &Run| RankRequest::new(run, state.policy()).total_milli();
    let granted = |model: Option<&str>, name: &TenantName| rest.used_milli(name, pool, model);
    let used = |model: Option<&str>, name: &TenantName| {
        let started = first
            .values()
            .filter(|run| run.spec.pool.as_ref() == Some(pool) && tree.is_below(&run.tenant, name))
            .filter(|run| model.is_none_or(|model| holds(state, run, model)))
            .map(|run| requested(run));
        granted(model, name) + started.sum::<u64>()
    };
    check_quota(state, preemptor, request, &rest, &used, &granted)
        .err()
        .map(|violation| format!("{violation:?}"))
}

/// Checks that all queued runs for which the plan preempts others can be given distinct nodes.
fn check_distinct_nodes(
    state: &State,
    allocations: &Allocations<'_>,
    groups: &[VictimSet<'_>],
    pending: &PendingPreemptions<'_>,
    violations: &mut Vec<Violation>,
) {
    let mut matching = NodeMatching::default();
    for group in groups {
        let gone: BTreeSet<RunId> = pending.leaving.union(&group.victims).copied().collect();
        let request = RankRequest::new(group.preemptor, state.policy());
        let fitting = request.fitting_nodes(state, &allocations.without(&gone));
        let ranks = group.preemptor.spec.nodes as usize;
        if fitting.len() >= ranks && !matching.try_assign(ranks, &fitting) {
            violations.push(Violation::PreemptorsConflict {
                preemptor: group.preemptor.id,
            });
            return;
        }
    }
}
