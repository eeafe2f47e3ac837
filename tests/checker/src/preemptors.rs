//! Who stops for whom since plans before this one: what those who claimed it wait for, and that nobody takes
//! the room that they will have.
//!
//! Who a claimant counts as awaiting is asked in two ways. Whoever might have its room kept is no sign of a wrong
//! plan where others find less. And where nothing but a wrong plan could keep it from its room, it must have it.

use crate::Violation;
use crate::allocations::{Books, Placed};
use crate::eligibility::why_not;
use crate::fit::Ask;
use crate::matching::Seats;
use crate::quota_tree::Tree;
use coordinator_admission::DeviceDescription;
use coordinator_core::runs::{Run, RunPhase};
use coordinator_core::state::State;
use platform_spec::{NodeName, RunId, TenantName};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Ways to lay out claimants beside each other that are tried at most.
const MOST_LAYOUTS: usize = 1_000;

/// Who is stopping for whom since plans before this one.
pub struct Claims<'a> {
    /// Waiting runs that may await others' end, with those who are stopping for them.
    pub awaited: BTreeMap<RunId, (&'a Run, BTreeSet<RunId>)>,
    /// Runs stopping for nobody that waits: cancelled, evicted, their claimant cancelled or started.
    pub leaving: BTreeSet<RunId>,
}

impl<'a> Claims<'a> {
    /// Beside what is held, and without the claims of those who have started by now.
    pub fn of(state: &'a State, books: &Books<'_>, has_started: &dyn Fn(&Run) -> bool) -> Self {
        let mut claims = Self {
            awaited: BTreeMap::new(),
            leaving: BTreeSet::new(),
        };
        // Who has had devices since has what it claimed, though it may wait again.
        let has_claim =
            |run: &Run| run.phase == RunPhase::Queued && run.has_claim && !has_started(run);
        for run in state.runs().values() {
            let stopping = run
                .attempts
                .last()
                .filter(|_| run.phase == RunPhase::Active)
                .and_then(|attempt| attempt.stopping.as_ref());
            let Some(reason) = stopping else { continue };
            let claimant = reason
                .claimant()
                .and_then(|claimant| state.runs().get(&claimant))
                .filter(|claimant| has_claim(claimant));
            match claimant {
                Some(claimant) => {
                    let entry = claims.awaited.entry(claimant.id);
                    let (_, victims) = entry.or_insert((claimant, BTreeSet::new()));
                    victims.insert(run.id);
                }
                None => drop(claims.leaving.insert(run.id)),
            }
        }
        if claims.stopping().is_empty() {
            return claims;
        }
        // One whose victims have gone awaits whoever else is leaving, if it can start then: where it fits as
        // those go who leave for nobody, and is let as soon as all have gone.
        let rest = books.without(&claims.leaving);
        let staying = books.without(&claims.stopping());
        let used = |run: &Run, model: Option<&str>, name: &TenantName| {
            let pool = run.spec.pool.as_ref();
            pool.map_or(0, |pool| staying.used_milli(name, pool, model))
        };
        for run in state.runs().values().filter(|run| has_claim(run)) {
            let used = |model: Option<&str>, name: &TenantName| used(run, model, name);
            let members = run.spec.nodes as usize;
            let may_start = Ask::ways(state, run).iter().any(|ask| {
                ask.fitting(state, &rest).len() >= members
                    && why_not(state, run, ask, &staying, &used, &used).is_ok()
            });
            if may_start {
                let entry = claims.awaited.entry(run.id);
                entry.or_insert((run, BTreeSet::new()));
            }
        }
        claims
    }

    /// Everybody who is told to stop.
    fn stopping(&self) -> BTreeSet<RunId> {
        let victims = self.awaited.values().flat_map(|(_, victims)| victims);
        victims.chain(&self.leaving).copied().collect()
    }
}

/// A run that is to have its room once others have left.
struct Waiting<'a> {
    run: &'a Run,
    /// As what the lines will let it start, whatever else is awaited.
    ways: Vec<Ask<'a>>,
    /// Who leaves until then.
    gone: BTreeSet<RunId>,
}

/// Those that others are stopping for find room beside each other as before, whoever started meanwhile; only
/// others that are waited for may have come before them. Room is not a node of one's own: two may be kept the
/// same node, and others start where neither will be.
pub fn judge_kept_room(
    state: &State,
    placed: &Placed<'_>,
    claims: &Claims<'_>,
    violations: &mut Vec<Violation>,
) {
    let before = placed.with_claimants_alone(state);
    let waiting = waiting(state, placed, &before, claims);
    let seated = seated(state, &before, waiting.iter().collect());
    let still = self::seated(state, &placed.books, seated.clone());
    let mut layouts = MOST_LAYOUTS;
    if still.len() == seated.len() || fit_together(state, &placed.books, &seated, &mut layouts) {
        return;
    }
    let has_lost = |one: &&Waiting<'_>| !still.iter().any(|other| other.run.id == one.run.id);
    let lost = seated.into_iter().filter(has_lost);
    violations.extend(lost.map(|waiting| Violation::TakesKeptRoom {
        claimant: waiting.run.id,
    }));
}

fn waiting<'a>(
    state: &'a State,
    placed: &Placed<'_>,
    books: &Books<'_>,
    claims: &Claims<'a>,
) -> Vec<Waiting<'a>> {
    let staying = books.without(&claims.stopping());
    let mut waiting = Vec::new();
    for (run, victims) in claims.awaited.values() {
        let Some(pool) = run.spec.pool.as_ref() else {
            continue;
        };
        if placed.runs.contains_key(&run.id) {
            continue;
        }
        let tree = Tree::new(state.tenants(), pool, None);
        let others = claims.awaited.values().map(|(other, _)| *other);
        let others: Vec<&Run> = others
            .filter(|other| other.id != run.id && other.spec.pool.as_ref() == Some(pool))
            .collect();
        let granted =
            |model: Option<&str>, name: &TenantName| staying.used_milli(name, pool, model);
        let used = |model: Option<&str>, name: &TenantName| {
            let others = others
                .iter()
                .filter(|other| tree.is_below(&other.tenant, name))
                .map(|other| Ask::of(other, state.policy()))
                .filter(|ask| model.is_none_or(|model| ask.accepts_model(model)));
            granted(model, name) + others.map(|ask| ask.total_milli()).sum::<u64>()
        };
        let mut ways = Ask::ways(state, run);
        ways.retain(|ask| why_not(state, run, ask, &staying, &used, &granted).is_ok());
        waiting.push(Waiting {
            run,
            ways,
            gone: victims.union(&claims.leaving).copied().collect(),
        });
    }
    waiting
}

/// Who of these finds a node of its own for each member once others have left, the first submitted first.
fn seated<'w, 'a>(
    state: &State,
    books: &Books<'_>,
    mut waiting: Vec<&'w Waiting<'a>>,
) -> Vec<&'w Waiting<'a>> {
    let mut seats = Seats::default();
    waiting.retain(|one| {
        let then = books.without(&one.gone);
        let members = one.run.spec.nodes as usize;
        let mut ways = one.ways.iter();
        ways.any(|ask| seats.seat_all(members, &ask.fitting(state, &then)))
    });
    waiting
}

/// Whether all of these find room beside each other, some of them perhaps on the same nodes.
fn fit_together(
    state: &State,
    books: &Books<'_>,
    waiting: &[&Waiting<'_>],
    layouts: &mut usize,
) -> bool {
    let Some((first, others)) = waiting.split_first() else {
        return true;
    };
    let then = books.without(&first.gone);
    let members = first.run.spec.nodes as usize;
    for ask in &first.ways {
        let fitting = ask.fitting(state, &then);
        if fitting.len() < members {
            continue;
        }
        for start in 0..fitting.len() {
            if *layouts == 0 {
                return false;
            }
            *layouts -= 1;
            // It starts when its victims have gone, so they are never there together.
            let mut with = then.clone();
            for name in fitting.iter().cycle().skip(start).take(members) {
                let devices = tightest(state, ask, name, &then);
                with.add((*name).clone(), ask.holding(first.run, devices));
            }
            if fit_together(state, &with, others, layouts) {
                return true;
            }
        }
    }
    false
}

/// The devices of a node that a member would have, those first of which the most is held.
fn tightest<'s>(
    state: &'s State,
    ask: &Ask<'_>,
    name: &NodeName,
    books: &Books<'_>,
) -> Vec<&'s DeviceDescription> {
    let node = state.nodes().get(name);
    let mut devices: Vec<&DeviceDescription> = node
        .into_iter()
        .flat_map(|node| &node.description.devices)
        .filter(|device| ask.fits_device(name, device, books))
        .collect();
    devices.sort_by_key(|device| Reverse(books.of_device(name, &device.id)));
    devices.truncate(ask.devices() as usize);
    devices
}
