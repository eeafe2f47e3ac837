//! The victims of one claim: the cheapest runs whose end makes room, each checked as `apply` will check it, after those
//! before it.

use super::amounts::{Amounts, holds_model};
use super::holders::Holders;
use super::shortlist::{Loss, Ranking, Search, Terms};
use crate::candidates::{clear, nodes_of, nodes_with_room_soon};
use crate::fit::fits_without;
use crate::plan::keep_earliest;
use coordinator_admission::quotas::{self, Meter, Standing, tenant_and_above};
use coordinator_core::nodes::Node;
use coordinator_core::queues::{LAST_LEVEL, Progression};
use coordinator_core::runs::{Run, StopReason};
use coordinator_core::state::State;
use platform_spec::{MemberDemand, NodeName, PoolName, RunId, TenantName, WHOLE_DEVICE_MILLI};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

/// Claims to a part of what is lent that may end in vain in one plan, for each has looked at many nodes.
/// Those after them have their part as runs end, in their turn.
const MOST_VAIN_SHARES: usize = 4;

/// A run that may give way, with what that costs.
type Victim = (Loss, RunId);

/// What one node would have to lose to hold one member: the loss in all, how many runs, the node and the runs. Until the
/// runs are known, the first two are lower bounds.
type Offer<'a> = (Loss, usize, &'a NodeName, Option<Vec<Victim>>);

/// A waiting run, tried as one demand.
pub struct Claim<'a> {
    state: &'a State,
    pool: &'a PoolName,
    run: &'a Run,
    demand: &'a MemberDemand,
    holders: &'a Holders<'a>,
    ranking: Ranking,
    /// Tenants that had something to give before this claim took any.
    terms: BTreeMap<&'a TenantName, Terms>,
    /// What the plan lets be given back, with the victims of this claim.
    pub given: Amounts,
    /// Whether it looked for a part of what is lent.
    pub seeks_a_part: bool,
    /// When a run may be stopped for it that may not be yet.
    pub again_at_us: Option<u64>,
}

impl<'a> Claim<'a> {
    pub fn new(
        (state, pool): (&'a State, &'a PoolName),
        run: &'a Run,
        demand: &'a MemberDemand,
        holders: &'a Holders<'a>,
        now_us: u64,
    ) -> Self {
        Self {
            state,
            pool,
            run,
            demand,
            holders,
            ranking: Ranking {
                age_bound: state.time_sharing_bound(pool),
                now_us,
            },
            terms: BTreeMap::new(),
            given: holders.given.clone(),
            seeks_a_part: false,
            again_at_us: None,
        }
    }

    /// Runs whose end makes room for every member, in the order in which they may be stopped, and the
    /// nodes where it will be; `None`: no runs do.
    pub fn victims(&mut self) -> Option<(Vec<RunId>, BTreeSet<NodeName>)> {
        self.seeks_a_part = self.lacks_a_part();
        self.terms = self.terms();
        if self.terms.is_empty() {
            return None;
        }
        let members = self.run.spec.nodes as usize;
        let mut offers = self.shortlist();
        let mut chosen: Vec<Victim> = Vec::new();
        let mut nodes = BTreeSet::new();
        let mut banned: BTreeSet<(&NodeName, RunId)> = BTreeSet::new();
        while nodes.len() < members {
            if nodes.len() + offers.len() < members {
                return None;
            }
            let Reverse((_, _, name, victims)) = offers.pop()?;
            if let Some(victims) = victims {
                let before = (self.given.clone(), chosen.len());
                let mut victims = victims.into_iter();
                let Some((_, refused)) = victims.find(|victim| !self.choose(*victim, &mut chosen))
                else {
                    nodes.insert(name.clone());
                    continue;
                };
                // Those chosen meanwhile have taken what its tenant had to give: ask the node again.
                self.given = before.0;
                chosen.truncate(before.1);
                banned.insert((name, refused));
            }
            let node = self.state.nodes().get(name)?;
            offers.extend(self.offer(node, &chosen, &banned).map(Reverse));
        }
        if !self.make_it_standing(&mut chosen) {
            return None;
        }
        self.leave_out_what_others_make_up_for(&mut chosen, &mut nodes);
        Some((chosen.into_iter().map(|(_, run)| run).collect(), nodes))
    }

    /// Whether it will start without anybody else's end.
    pub fn has_room(&self) -> bool {
        self.stands(&[]) && self.room_without(&[]).len() >= self.run.spec.nodes as usize
    }

    /// Whether its tenant may have less of what is lent than another.
    fn lacks_a_part(&self) -> bool {
        let Some(shared) = &self.holders.shared else {
            return false;
        };
        let used = |name: &TenantName| self.state.used_milli(name, self.pool);
        let (tenant, asked) = (&self.run.tenant, self.run.spec.gpu_milli());
        self.run.spec.preemptible
            && self.holders.vain_shares < MOST_VAIN_SHARES
            && shared.leaves_a_part(self.state.tenants(), self.pool, tenant, asked, used)
    }

    /// Tenants of which it may take runs: for most that wait, a look finds nobody.
    fn terms(&self) -> BTreeMap<&'a TenantName, Terms> {
        let (state, own) = (self.state, &self.run.tenant);
        let shares_time = self.holders.shared.is_some() && self.ranking.age_bound.is_some();
        let place = shares_time.then(|| state.queues().place(self.run.id));
        let level = place.flatten().map(|place| place.level());
        // No run is past the last level.
        let passable = level.filter(|level| *level < LAST_LEVEL);
        let mut terms = BTreeMap::from_iter(self.own_terms(passable).map(|terms| (own, terms)));
        let level = level.filter(|_| state.shares_time_across_tenants(self.pool));
        let (may_be_owed, may_share) = (self.may_be_owed(), self.seeks_a_part || level.is_some());
        if !may_be_owed && !may_share {
            return terms;
        }
        let given = |meter: Meter<'_>, name: &TenantName| self.given.on(meter, name);
        let claimed = |meter: Meter<'_>, name: &TenantName| self.holders.claimed.on(meter, name);
        for tenant in self.holders.borrowers.iter().filter(|name| **name != own) {
            // Of some of its runs it may; which, is asked of each.
            let any = (*tenant, true);
            let spare = || state.spare_for(self.run, self.demand, any, given, claimed);
            if may_be_owed && state.reclaims_as(self.run, self.demand, any, given, claimed) {
                // With lines by model, one meter does not bound what another owes.
                let known = self.demand.only_model.is_none().then(spare);
                let borrowed_milli = known.and_then(|spare| spare.borrowed_milli);
                let borrowed_milli = borrowed_milli.unwrap_or(u64::MAX);
                terms.insert(*tenant, Terms::Owed { borrowed_milli });
            } else if may_share && self.run.spec.preemptible {
                let spare = spare();
                let most_milli = level
                    .and(passable)
                    .map_or(spare.above_part_milli, |_| spare.borrowed_milli);
                if most_milli > Some(0) {
                    terms.insert(*tenant, Terms::Shared { spare, level });
                }
            }
        }
        terms
    }

    fn own_terms(&self, level: Option<u32>) -> Option<Terms> {
        let spec = &self.run.spec;
        let own = self.state.stoppable(self.pool)?.get(&self.run.tenant)?;
        let (lowest, _) = own.first()?;
        let priority = spec.priority;
        (!spec.never_preempts && (priority > *lowest || priority == *lowest && level.is_some()))
            .then_some(Terms::Own { priority, level })
    }

    /// Whoever has no more of its own to come has nothing to take back.
    fn may_be_owed(&self) -> bool {
        let (own, tenants) = (&self.run.tenant, self.state.tenants());
        let wanted_milli = self
            .state
            .used_milli(own, self.pool)
            .saturating_add(self.holders.claimed.on(self.pool.into(), own))
            .saturating_add(self.run.spec.gpu_milli());
        quotas::line(tenants, own, self.pool).is_none_or(|line| wanted_milli <= line.quota_milli)
            || tenants.below(Some(own)).next().is_some()
    }

    /// The nodes that are worth a look, the cheapest first.
    fn shortlist(&mut self) -> BinaryHeap<Reverse<Offer<'a>>> {
        let mut occupancy = self.holders.occupancy.borrow_mut();
        occupancy.follow(self.state, self.pool);
        let mut search = Search {
            state: self.state,
            ranking: self.ranking,
            terms: vec![None; occupancy.tenants()],
            needed_milli: self.demand.gpu_milli(),
            again_at_us: None,
        };
        for (tenant, terms) in &self.terms {
            if let Some(number) = occupancy.number_of(tenant) {
                search.terms[number] = Some(*terms);
            }
        }
        let roomy = nodes_with_room_soon(self.state, self.pool, self.demand);
        let listed = search.shortlist(&occupancy, roomy);
        self.again_at_us = search.again_at_us;
        let nodes = self.state.nodes();
        let offer = |(loss, count, name): (_, _, &NodeName)| {
            Some(Reverse((loss, count, nodes.get_key_value(name)?.0, None)))
        };
        listed.into_iter().filter_map(offer).collect()
    }

    /// The cheapest runs of a node without which one member fits there; none: it fits without.
    fn offer(
        &mut self,
        node: &'a Node,
        chosen: &[Victim],
        banned: &BTreeSet<(&NodeName, RunId)>,
    ) -> Option<Offer<'a>> {
        let name = &node.description.name;
        if !self.is_open(node) {
            return None;
        }
        let (mut gone, staying): (Vec<&Run>, Vec<&Run>) = self
            .runs_on(node)
            .partition(|run| self.is_gone(run, chosen));
        let (seen, demand, already) = (self.holders.seen(node), self.demand, gone.len());
        let mut candidates: Vec<(Victim, &Run)> = Vec::new();
        if !fits_without(&seen, demand, &gone) {
            for run in staying {
                if !banned.contains(&(name, run.id)) && self.is_candidate(run) {
                    candidates.push((self.victim(run), run));
                }
            }
        }
        candidates.sort_unstable_by_key(|(victim, _)| *victim);
        if !clear(
            &seen,
            demand,
            &mut gone,
            candidates.iter().map(|(_, run)| *run),
        ) {
            return None;
        }
        let listed = |run: &&Run| candidates.iter().find(|(_, other)| other.id == run.id);
        let taken: Vec<Victim> = gone[already..]
            .iter()
            .filter_map(listed)
            .map(|(victim, _)| *victim)
            .collect();
        let loss = Loss {
            rank: taken.iter().map(|(loss, _)| loss.rank).max().unwrap_or(0),
            work: taken.iter().map(|(loss, _)| loss.work).sum(),
        };
        Some((loss, taken.len(), name, Some(taken)))
    }

    fn is_open(&self, node: &Node) -> bool {
        node.description.pool == *self.pool
            && node.is_ready()
            && self.holders.is_open_to(self.run, &node.description.name)
    }

    fn runs_on(&self, node: &'a Node) -> impl Iterator<Item = &'a Run> + use<'a> {
        let runs = self.state.runs();
        node.members.iter().filter_map(|key| runs.get(&key.run))
    }

    /// Whether a run is among these victims, or leaves anyway.
    fn is_gone(&self, run: &Run, victims: &[Victim]) -> bool {
        victims.iter().any(|(_, id)| *id == run.id) || self.state.leaves_for_nobody(run)
    }

    fn victim(&self, run: &Run) -> Victim {
        let loss = Loss {
            rank: Progression::of(run).map_or(0, |live| self.ranking.rank(&live)),
            work: run.unsaved_work(self.ranking.now_us),
        };
        (loss, run.id)
    }

    /// Whether a run may be stopped for this one: by its right, and as it has run long enough.
    fn is_candidate(&mut self, victim: &Run) -> bool {
        if !self.terms.contains_key(&victim.tenant)
            || self.holders.stopped.contains(&victim.id)
            || !self.has_right_to(victim)
        {
            return false;
        }
        let exempt_until_us = self.state.exempt_until_us(victim);
        let is_exempt = exempt_until_us > self.ranking.now_us;
        if is_exempt {
            keep_earliest(&mut self.again_at_us, exempt_until_us);
        }
        !is_exempt
    }

    fn has_right_to(&self, victim: &Run) -> bool {
        let reason = self.state.claim_beside(
            (self.run, self.demand),
            victim,
            self.ranking.now_us,
            |meter, name| self.given.on(meter, name),
            |meter, name| self.holders.claimed.on(meter, name),
        );
        match reason {
            Some(StopReason::FairShare { .. } | StopReason::TimeSlice { .. }) => {
                self.holders.shared.is_some()
            }
            reason => reason.is_some(),
        }
    }

    /// Chooses a run if it may still be taken after those before it.
    fn choose(&mut self, victim: Victim, chosen: &mut Vec<Victim>) -> bool {
        if chosen.contains(&victim) {
            return true;
        }
        let Some(run) = self.state.runs().get(&victim.1) else {
            return false;
        };
        if !self.has_right_to(run) {
            return false;
        }
        self.given.count_victim(self.state, run, true);
        chosen.push(victim);
        true
    }

    /// Room is not all: with what is given back it must also lie below every ceiling, and not borrow
    /// what is not lent. Where it meets a ceiling others below that give way too, the cheapest first.
    fn make_it_standing(&mut self, chosen: &mut Vec<Victim>) -> bool {
        let mut others: Option<Vec<Victim>> = None;
        while let Some((model, tenant)) = self.over_limit() {
            if others.is_none() {
                others = Some(self.candidates_below(&tenant, model.as_deref(), chosen));
            }
            let Some(next) = others.as_mut().and_then(Vec::pop) else {
                return false;
            };
            self.choose(next, chosen);
        }
        self.stands(chosen)
    }

    fn stands(&self, chosen: &[Victim]) -> bool {
        self.state
            .meters(self.pool, self.demand)
            .all(|meter| match self.standing(meter) {
                Standing::Guaranteed => true,
                Standing::OverLimit { .. } => false,
                Standing::Borrows { .. } => {
                    self.run.spec.preemptible && self.is_lent(chosen, meter)
                }
            })
    }

    /// Who may be stopped below a tenant and is not chosen yet, the cheapest last.
    fn candidates_below(
        &mut self,
        tenant: &TenantName,
        model: Option<&str>,
        chosen: &[Victim],
    ) -> Vec<Victim> {
        let state = self.state;
        let below = state
            .stoppable(self.pool)
            .into_iter()
            .flatten()
            .filter(|(name, _)| {
                tenant_and_above(state.tenants(), name).any(|above| above.name == *tenant)
            })
            .flat_map(|(_, runs)| runs)
            .map(|(_, run)| *run)
            .filter(|run| !chosen.iter().any(|(_, chosen)| chosen == run))
            .filter_map(|run| state.runs().get(&run))
            .filter(|run| model.is_none_or(|model| holds_model(run, model)));
        let mut candidates: Vec<Victim> = Vec::new();
        for run in below {
            if self.is_candidate(run) {
                candidates.push(self.victim(run));
            }
        }
        candidates.sort_unstable_by(|a, b| b.cmp(a));
        candidates
    }

    /// A run that spans nodes makes room on several, and one that is stopped for a ceiling makes room
    /// too: leaves out, dearest first, whoever is not needed once all of that is counted.
    fn leave_out_what_others_make_up_for(
        &mut self,
        chosen: &mut Vec<Victim>,
        nodes: &mut BTreeSet<NodeName>,
    ) {
        let members = self.run.spec.nodes as usize;
        let mut dearest_first = chosen.clone();
        dearest_first.sort_unstable_by(|a, b| b.cmp(a));
        for victim in dearest_first {
            if chosen.len() < 2 {
                return;
            }
            let Some(run) = self.state.runs().get(&victim.1) else {
                continue;
            };
            let before = (self.given.clone(), chosen.clone());
            self.given.count_victim(self.state, run, false);
            chosen.retain(|other| *other != victim);
            let room = self.room_without(chosen);
            if room.len() >= members && self.stands(chosen) {
                *nodes = room.into_iter().take(members).cloned().collect();
            } else {
                (self.given, *chosen) = before;
            }
        }
    }

    /// The nodes that hold a member once these have gone.
    fn room_without(&self, victims: &[Victim]) -> Vec<&'a NodeName> {
        let runs = victims
            .iter()
            .filter_map(|(_, run)| self.state.runs().get(run));
        let mut names: BTreeSet<&NodeName> = runs.flat_map(nodes_of).collect();
        names.extend(nodes_with_room_soon(self.state, self.pool, self.demand));
        let holds_one = |name: &&NodeName| {
            self.state.nodes().get(*name).is_some_and(|node| {
                let gone = self.runs_on(node).filter(|run| self.is_gone(run, victims));
                let gone: Vec<&Run> = gone.collect();
                self.is_open(node) && fits_without(&self.holders.seen(node), self.demand, &gone)
            })
        };
        names.into_iter().filter(holds_one).collect()
    }

    /// What a tenant will hold once all who stop have gone and those they stop for have started.
    fn used_after(&self, meter: Meter<'_>, name: &TenantName) -> u64 {
        self.state
            .used_on(name, meter)
            .saturating_sub(self.state.stopping_on(name, meter))
            .saturating_sub(self.given.on(meter, name))
            .saturating_add(self.holders.claimed.on(meter, name))
    }

    /// Where this run would stand then.
    fn standing(&self, meter: Meter<'_>) -> Standing {
        quotas::standing(
            self.state.tenants(),
            meter,
            &self.run.tenant,
            self.run.spec.gpu_milli(),
            |name| self.used_after(meter, name),
        )
    }

    /// The first ceiling that it would meet then: of which model, and whose.
    fn over_limit(&self) -> Option<(Option<String>, TenantName)> {
        self.state
            .meters(self.pool, self.demand)
            .find_map(|meter| match self.standing(meter) {
                Standing::OverLimit { tenant, .. } => {
                    Some((meter.model.map(str::to_owned), tenant))
                }
                _ => None,
            })
    }

    /// Whether what would be idle then is lent to this run.
    fn is_lent(&self, chosen: &[Victim], meter: Meter<'_>) -> bool {
        let tenants = self.state.tenants();
        let kept = quotas::kept_from_milli(tenants, meter, &self.run.tenant, |name| {
            self.used_after(meter, name)
        });
        // Who awaits others counts on every model that it may come to hold. Of one alone that may hide what
        // its owner keeps, and then as much is missing of what is idle.
        if kept == 0 && (meter.model.is_none() || !tenants.keeps_anything(meter)) {
            return true;
        }
        let claimed: u64 = tenants
            .values()
            .filter(|tenant| tenant.parent.is_none())
            .map(|tenant| self.holders.claimed.on(meter, &tenant.name))
            .sum();
        let idle = self.idle_after(chosen, meter).saturating_sub(claimed);
        self.run.spec.gpu_milli().saturating_add(kept) <= idle
    }

    /// Idle thousandths of ready nodes once all who stop have gone: of what they leave on a node that
    /// is cordoned nobody has anything.
    fn idle_after(&self, chosen: &[Victim], meter: Meter<'_>) -> u64 {
        let stops = |run: RunId| {
            self.holders.stopped.contains(&run)
                || chosen.iter().any(|(_, chosen)| *chosen == run)
                || self
                    .state
                    .runs()
                    .get(&run)
                    .and_then(Run::stop_reason)
                    .is_some()
        };
        self.state
            .nodes()
            .values()
            .filter(|node| node.is_ready() && node.description.pool == *self.pool)
            .flat_map(|node| node.description.devices.iter().zip(&node.devices))
            .filter(|(device, _)| meter.model.is_none_or(|model| device.model == model))
            .filter(|(_, grants)| !grants.is_withheld)
            .map(|(_, grants)| {
                let stays = grants.holders.iter().filter(|(key, _)| !stops(key.run));
                let held: u32 = stays.map(|(_, grant)| grant.share_milli).sum();
                u64::from(WHOLE_DEVICE_MILLI.saturating_sub(held))
            })
            .sum()
    }
}
