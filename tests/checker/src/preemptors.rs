//! Tracks preemptions from earlier plans, and checks that the freed capacity goes to the preempting run (preemptor).
//!
//! To avoid false alarms, a plan may leave runs queued whenever capacity might be held for a preemptor. Taken capacity
//! is reported only if nothing but an invalid plan could have blocked the preemptor.

use crate::Violation;
use crate::allocations::{Allocations, AppliedPlacements};
use crate::eligibility::check_quota;
use crate::fit::RankRequest;
use crate::matching::NodeMatching;
use crate::quota_tree::QuotaTree;
use crate::usage_limits::Holdings;
use coordinator_admission::DeviceDescription;
use coordinator_core::runs::{Run, RunPhase};
use coordinator_core::state::State;
use platform_spec::{NodeName, RunId, TenantName};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

const MAX_LAYOUTS: usize = 1_000;

/// Preemptions that earlier plans began and that have not completed yet.
pub struct PendingPreemptions<'a> {
    /// Queued runs that preempted others and may still be waiting, each with the runs that are being stopped for it.
    pub preemptors: BTreeMap<RunId, (&'a Run, BTreeSet<RunId>)>,
    /// Stopping runs that no queued run waits for: they were cancelled or evicted, or their preemptor left the queue.
    pub leaving: BTreeSet<RunId>,
}

impl<'a> PendingPreemptions<'a> {
    /// Collects the unfinished preemptions. A preempting run for which `has_started` is true does not count as waiting.
    pub fn from_state(
        state: &'a State,
        allocations: &Allocations<'_>,
        has_started: &dyn Fn(&Run) -> bool,
    ) -> Self {
        let mut pending = Self {
            preemptors: BTreeMap::new(),
            leaving: BTreeSet::new(),
        };
        // A run stops being a preemptor once it is placed, even if it is requeued later.
        let is_preemptor =
            |run: &Run| run.phase == RunPhase::Queued && run.has_claim && !has_started(run);
        for run in state.runs().values() {
            let stopping = run
                .attempts
                .last()
                .filter(|_| run.phase == RunPhase::Active)
                .and_then(|attempt| attempt.stopping.as_ref());
            let Some(reason) = stopping else { continue };
            let preemptor = reason
                .preemptor()
                .and_then(|preemptor| state.runs().get(&preemptor))
                .filter(|preemptor| is_preemptor(preemptor));
            match preemptor {
                Some(preemptor) => {
                    let entry = pending.preemptors.entry(preemptor.id);
                    let (_, victims) = entry.or_insert((preemptor, BTreeSet::new()));
                    victims.insert(run.id);
                }
                None => drop(pending.leaving.insert(run.id)),
            }
        }
        if pending.stopping().is_empty() {
            return pending;
        }
        // A preemptor whose own victims have ended may still be waiting for other stopping runs. Count it as pending
        // if it fits without the `leaving` runs, and its quota allows it once all stopping runs have ended.
        let rest = allocations.without(&pending.leaving);
        let staying = allocations.without(&pending.stopping());
        let used = |run: &Run, model: Option<&str>, name: &TenantName| {
            let pool = run.spec.pool.as_ref();
            pool.map_or(0, |pool| staying.used_milli(name, pool, model))
        };
        for run in state.runs().values().filter(|run| is_preemptor(run)) {
            let used = |model: Option<&str>, name: &TenantName| used(run, model, name);
            let ranks = run.spec.nodes as usize;
            let may_start = RankRequest::variants(state, run).iter().any(|request| {
                request.fitting_nodes(state, &rest).len() >= ranks
                    && check_quota(state, run, request, &staying, &used, &used).is_ok()
            });
            if may_start {
                let entry = pending.preemptors.entry(run.id);
                entry.or_insert((run, BTreeSet::new()));
            }
        }
        pending
    }

    fn stopping(&self) -> BTreeSet<RunId> {
        let victims = self.preemptors.values().flat_map(|(_, victims)| victims);
        victims.chain(&self.leaving).copied().collect()
    }
}

/// A queued run that has preempted others, and is entitled to the capacity that is freed when they end.
struct PendingPreemptor<'a> {
    run: &'a Run,
    /// The run's requests, by GPU model, that the quotas allow even if all other preemptors start.
    variants: Vec<RankRequest<'a>>,
    /// Runs that will have ended before this preemptor starts.
    gone: BTreeSet<RunId>,
}

/// Checks that all pending preemptors still fit after the plan's placements. Only another preemptor may take capacity
/// held for a preemptor. Two preemptors may share a node, and other runs may use the rest of that node.
pub fn check_nominated_capacity(
    state: &State,
    placed: &AppliedPlacements<'_>,
    pending: &PendingPreemptions<'_>,
    holdings: &Holdings<'_>,
    violations: &mut Vec<Violation>,
) {
    let before = placed.with_preemptors_only(state);
    let mut waiting = waiting(state, placed, &before, pending);
    waiting.retain(|PendingPreemptor { run, .. }| {
        run.spec
            .pool
            .as_ref()
            .is_some_and(|pool| holdings.exceeded(run, pool).is_none())
    });
    let matched = match_to_nodes(state, &before, waiting.iter().collect());
    let still_matched = self::match_to_nodes(state, &placed.allocations, matched.clone());
    let mut layouts = MAX_LAYOUTS;
    if still_matched.len() == matched.len()
        || fit_together(state, &placed.allocations, &matched, &mut layouts)
    {
        return;
    }
    let has_lost = |candidate: &&PendingPreemptor<'_>| {
        !still_matched
            .iter()
            .any(|other| other.run.id == candidate.run.id)
    };
    let lost = matched.into_iter().filter(has_lost);
    violations.extend(lost.map(|waiting| Violation::TakesNominatedCapacity {
        preemptor: waiting.run.id,
    }));
}

fn waiting<'a>(
    state: &'a State,
    placed: &AppliedPlacements<'_>,
    allocations: &Allocations<'_>,
    pending: &PendingPreemptions<'a>,
) -> Vec<PendingPreemptor<'a>> {
    let staying = allocations.without(&pending.stopping());
    let mut waiting = Vec::new();
    for (run, victims) in pending.preemptors.values() {
        let Some(pool) = run.spec.pool.as_ref() else {
            continue;
        };
        if placed.runs.contains_key(&run.id) {
            continue;
        }
        let tree = QuotaTree::new(state.tenants(), pool, None);
        let others = pending.preemptors.values().map(|(other, _)| *other);
        let others: Vec<&Run> = others
            .filter(|other| other.id != run.id && other.spec.pool.as_ref() == Some(pool))
            .collect();
        let granted =
            |model: Option<&str>, name: &TenantName| staying.used_milli(name, pool, model);
        let used = |model: Option<&str>, name: &TenantName| {
            let others = others
                .iter()
                .filter(|other| tree.is_below(&other.tenant, name))
                .map(|other| RankRequest::new(other, state.policy()))
                .filter(|request| model.is_none_or(|model| request.accepts_model(model)));
            granted(model, name) + others.map(|request| request.total_milli()).sum::<u64>()
        };
        let mut variants = RankRequest::variants(state, run);
        variants
            .retain(|request| check_quota(state, run, request, &staying, &used, &granted).is_ok());
        waiting.push(PendingPreemptor {
            run,
            variants,
            gone: victims.union(&pending.leaving).copied().collect(),
        });
    }
    waiting
}

/// Returns the preemptors whose ranks can be matched to distinct nodes, trying them in submission order.
fn match_to_nodes<'w, 'a>(
    state: &State,
    allocations: &Allocations<'_>,
    mut waiting: Vec<&'w PendingPreemptor<'a>>,
) -> Vec<&'w PendingPreemptor<'a>> {
    let mut matching = NodeMatching::default();
    waiting.retain(|candidate| {
        let projected = allocations.without(&candidate.gone);
        let ranks = candidate.run.spec.nodes as usize;
        let mut variants = candidate.variants.iter();
        variants
            .any(|request| matching.try_assign(ranks, &request.fitting_nodes(state, &projected)))
    });
    waiting
}

/// Whether all the preempting runs in `waiting` fit at once, possibly sharing nodes.
fn fit_together(
    state: &State,
    allocations: &Allocations<'_>,
    waiting: &[&PendingPreemptor<'_>],
    layouts: &mut usize,
) -> bool {
    let Some((first, others)) = waiting.split_first() else {
        return true;
    };
    let projected = allocations.without(&first.gone);
    let ranks = first.run.spec.nodes as usize;
    for request in &first.variants {
        let fitting = request.fitting_nodes(state, &projected);
        if fitting.len() < ranks {
            continue;
        }
        for start in 0..fitting.len() {
            if *layouts == 0 {
                return false;
            }
            *layouts -= 1;
            // A preemptor starts after its victims end, so their allocations never overlap.
            let mut with_preemptor = projected.clone();
            for name in fitting.iter().cycle().skip(start).take(ranks) {
                let devices = best_fit_devices(state, request, name, &projected);
                with_preemptor.add((*name).clone(), request.allocation(first.run, devices));
            }
            if fit_together(state, &with_preemptor, others, layouts) {
                return true;
            }
        }
    }
    false
}

/// Selects the devices for a rank on a node, fullest first.
fn best_fit_devices<'s>(
    state: &'s State,
    request: &RankRequest<'_>,
    name: &NodeName,
    allocations: &Allocations<'_>,
) -> Vec<&'s DeviceDescription> {
    let node = state.nodes().get(name);
    let mut devices: Vec<&DeviceDescription> = node
        .into_iter()
        .flat_map(|node| &node.description.devices)
        .filter(|device| request.fits_device(name, device, allocations))
        .collect();
    devices.sort_by_key(|device| Reverse(allocations.device_usage(name, &device.id)));
    devices.truncate(request.devices() as usize);
    devices
}
