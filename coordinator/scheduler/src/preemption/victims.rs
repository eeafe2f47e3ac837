//! Selects the cheapest runs to preempt so that one waiting run can start, using the state machine's own checks.

use super::amounts::{TenantTotals, holds_model};
use super::holders::PreemptionContext;
use super::restraint::Restraint;
use super::shortlist::{Loss, NodeSearch, VictimOrder, VictimRule};
use super::trials::{TrialExchange, position};
use crate::candidates::{make_room, nodes_of, nodes_with_room_soon};
use crate::fit::fits_without;
use crate::plan::keep_earliest;
use coordinator_admission::quotas::{self, QuotaDimension, QuotaStatus, tenant_and_ancestors};
use coordinator_core::nodes::Node;
use coordinator_core::queues::{LAST_LEVEL, LevelSchedule};
use coordinator_core::runs::{Run, StopReason};
use coordinator_core::state::State;
use platform_spec::{
    NodeName, PoolName, QUOTAS_LEVEL, RankDemand, RunId, TenantName, WHOLE_DEVICE_MILLI,
};
use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

/// Maximum failed searches for fair-share victims per plan, because each search scans many nodes.
const MAX_FAILED_SEARCHES: usize = 4;

type Victim = (Loss, RunId);

/// The cost of fitting one rank on a node: total loss, victim count, node and victims. Until the victims are known, the
/// first two are lower bounds.
type NodeOption<'a> = (Loss, usize, &'a NodeName, Option<Vec<Victim>>);

/// What a search minimises.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Objective {
    LostWork,
    /// A borrower loses runs only until it is back at its quota, so small victims clear the most nodes.
    PreemptedGpus,
}

/// A search for runs to preempt so that one waiting run gets the resources in `demand`.
pub struct VictimSearch<'a> {
    state: &'a State,
    pool: &'a PoolName,
    run: &'a Run,
    demand: &'a RankDemand,
    context: &'a PreemptionContext<'a>,
    order: VictimOrder,
    objective: Objective,
    /// Whether the search has chosen a victim. If not, the order of the choices cannot have made it fail.
    has_chosen: bool,
    restraint: Option<Restraint<'a>>,
    /// For each tenant that was open to preemption when the search began, which of its runs may be preempted.
    rules: BTreeMap<&'a TenantName, VictimRule>,
    /// Set while the search is repeated to find worse trials of a sweep.
    exchange: Option<TrialExchange>,
    /// Milli-GPUs per tenant held by the runs that the plan preempts, including those chosen by this search.
    pub freed: TenantTotals,
    /// Whether the search considered fair-share preemption.
    pub seeks_fair_share: bool,
    /// Earliest time at which a currently exempt run becomes preemptible.
    pub replan_at_us: Option<u64>,
}

impl<'a> VictimSearch<'a> {
    pub fn new(
        (state, pool): (&'a State, &'a PoolName),
        run: &'a Run,
        demand: &'a RankDemand,
        context: &'a PreemptionContext<'a>,
        now_us: u64,
    ) -> Self {
        Self {
            state,
            pool,
            run,
            demand,
            context,
            order: VictimOrder {
                age_bound: state.time_sharing_bound(pool),
                now_us,
            },
            objective: Objective::LostWork,
            has_chosen: false,
            rules: BTreeMap::new(),
            restraint: None,
            exchange: None,
            freed: context.freed.clone(),
            seeks_fair_share: false,
            replan_at_us: None,
        }
    }

    /// Returns the victims in a valid preemption order and the target nodes, or `None` if not all ranks can fit.
    pub fn victims(&mut self) -> Option<(Vec<RunId>, BTreeSet<NodeName>)> {
        self.seeks_fair_share = self.is_below_fair_share();
        if self.seeks_fair_share {
            let is_oldest = self.context.oldest == Some(self.run.id);
            self.restraint = Restraint::of(
                self.state,
                self.pool,
                self.run,
                is_oldest,
                self.order.now_us,
            );
            self.replan_at_us = self
                .restraint
                .and_then(|restraint| restraint.overdue_at_us());
        }
        self.rules = self.rules();
        self.add_host_borrowers();
        if self.rules.is_empty() {
            return None;
        }
        let Some(mut found) = self.search() else {
            return self.search_smallest_first();
        };

        let runs = self.state.runs();
        let sweeps = found
            .0
            .iter()
            .filter_map(|id| Some(position(runs.get(id)?)?.0));
        for sweep in sweeps.collect::<BTreeSet<_>>() {
            let freed = std::mem::replace(&mut self.freed, self.context.freed.clone());
            let victims = found.0.clone();
            self.exchange = Some(TrialExchange { sweep, victims });
            match self.search() {
                Some(worse) if worse.0.len() <= found.0.len() => found = worse,
                _ => self.freed = freed,
            }
        }
        self.exchange = None;
        let should_wait = found
            .0
            .iter()
            .filter_map(|id| runs.get(id))
            .any(|run| self.has_worse_trial_on_taken_node(run));
        (!should_wait).then_some(found)
    }

    /// Repeats a failed search for a run within its quota. The cheapest victim may be so large that its tenant owes no
    /// second one.
    fn search_smallest_first(&mut self) -> Option<(Vec<RunId>, BTreeSet<NodeName>)> {
        if !self.has_chosen || self.state.rules() < QUOTAS_LEVEL || !self.is_within_quota() {
            return None;
        }

        self.objective = Objective::PreemptedGpus;
        self.freed = self.context.freed.clone();
        self.search()
    }

    fn is_within_quota(&self) -> bool {
        self.state
            .is_within_quota(self.run, self.demand, |dimension, name| {
                self.context.promised.on(dimension, name)
            })
    }

    /// Returns whether a worse trial than `victim` was left out only because a plan gives each node to one preemptor.
    /// The next plan, which follows at once, can choose that trial.
    fn has_worse_trial_on_taken_node(&self, victim: &Run) -> bool {
        let Some((sweep, ahead)) = position(victim) else {
            return false;
        };
        let taken = self.context.nodes_taken.iter();
        taken
            .filter_map(|name| self.state.nodes().get(name))
            .flat_map(|node| self.runs_on(node))
            .filter(|run| run.can_be_preempted() && !self.context.stopped.contains(&run.id))
            .filter_map(position)
            .any(|other| other.0 == sweep && other.1 > ahead)
    }

    fn search(&mut self) -> Option<(Vec<RunId>, BTreeSet<NodeName>)> {
        let ranks = self.run.spec.nodes as usize;
        let mut options = self.shortlist();
        let mut chosen: Vec<Victim> = Vec::new();
        let mut nodes = BTreeSet::new();
        let mut banned: BTreeSet<(&NodeName, RunId)> = BTreeSet::new();
        while nodes.len() < ranks {
            if nodes.len() + options.len() < ranks {
                return None;
            }
            let Reverse((_, _, name, victims)) = options.pop()?;
            if let Some(victims) = victims {
                let before = (self.freed.clone(), chosen.len());
                let mut victims = victims.into_iter();
                let Some((_, rejected)) = victims.find(|victim| !self.choose(*victim, &mut chosen))
                else {
                    nodes.insert(name.clone());
                    continue;
                };
                // Other victims were chosen since this node was evaluated, and their tenant may lose no more GPUs.
                // Roll back and evaluate the node again.
                self.freed = before.0;
                chosen.truncate(before.1);
                banned.insert((name, rejected));
            }
            let node = self.state.nodes().get(name)?;
            options.extend(self.evaluate_node(node, &chosen, &banned).map(Reverse));
        }
        if !self.satisfy_quotas(&mut chosen) {
            return None;
        }
        self.prune_victims(&mut chosen, &mut nodes);
        Some((chosen.into_iter().map(|(_, run)| run).collect(), nodes))
    }

    /// Returns whether the run can start without further preemption.
    pub fn has_room(&self) -> bool {
        self.passes_quotas(&[]) && self.fitting_nodes(&[]).len() >= self.run.spec.nodes as usize
    }

    /// Returns whether the run's tenant may have less than its fair share of borrowed capacity.
    fn is_below_fair_share(&self) -> bool {
        let Some(shared) = &self.context.fair_share else {
            return false;
        };
        let used = |name: &TenantName| self.state.used_milli(name, self.pool);
        let (tenant, requested) = (&self.run.tenant, self.run.spec.gpu_milli());
        self.run.spec.preemptible
            && self.context.failed_searches < MAX_FAILED_SEARCHES
            && shared.may_have_surplus(self.state.tenants(), self.pool, tenant, requested, used)
    }

    /// Returns a rule for each tenant whose runs may be preempted. Empty for most waiting runs.
    fn rules(&self) -> BTreeMap<&'a TenantName, VictimRule> {
        let (state, own) = (self.state, &self.run.tenant);
        let shares_time = self.context.fair_share.is_some() && self.order.age_bound.is_some();
        let place = shares_time.then(|| state.queues().position(self.run.id));
        let level = place.flatten().map(|place| place.level());
        // Time slicing preempts only runs at a higher GPU usage level, and no level is above the last.
        let passable = level.filter(|level| *level < LAST_LEVEL);
        let mut rules = BTreeMap::from_iter(self.own_rule(passable).map(|rules| (own, rules)));
        let level = level.filter(|_| state.shares_time_across_tenants(self.pool));
        let (may_reclaim, may_share) =
            (self.may_reclaim(), self.seeks_fair_share || level.is_some());
        if !may_reclaim && !may_share {
            return rules;
        }
        let freed =
            |dimension: QuotaDimension<'_>, name: &TenantName| self.freed.on(dimension, name);
        let promised = |dimension: QuotaDimension<'_>, name: &TenantName| {
            self.context.promised.on(dimension, name)
        };
        for tenant in self.context.borrowers.iter().filter(|name| **name != own) {
            // Check only whether this tenant's runs can be preempted at all. Each run is checked later.
            let any = (*tenant, true);
            let spare = || state.spare_for(self.run, self.demand, any, freed, promised);
            if may_reclaim && state.can_reclaim_with(self.run, self.demand, any, freed, promised) {
                // With quotas per GPU model, set no limit here: the amount borrowed under one quota does not limit
                // what can be reclaimed under another. Production also takes from tenants that share its quota.
                let known = (self.demand.only_model.is_none() && !self.run.spec.has_first_call())
                    .then(spare);
                let borrowed_milli = known.and_then(|spare| spare.borrowed_milli);
                let borrowed_milli = borrowed_milli.unwrap_or(u64::MAX);
                rules.insert(*tenant, VictimRule::Reclaim { borrowed_milli });
            } else if may_share && self.run.spec.preemptible {
                let mut spare = spare();
                if spare.above_share_milli > Some(0) {
                    spare.above_share_milli = spare
                        .above_share_milli
                        .min(Some(self.spare_by_score(tenant)));
                }
                let max_milli = level
                    .and(passable)
                    .map_or(spare.above_share_milli, |_| spare.borrowed_milli);
                if max_milli > Some(0) {
                    rules.insert(*tenant, VictimRule::FairShare { spare, level });
                }
            }
        }
        rules
    }

    fn add_host_borrowers(&mut self) {
        let promised = |dimension: QuotaDimension<'_>, name: &TenantName| {
            self.context.promised.on(dimension, name)
        };
        if !self
            .state
            .may_reclaim_host_resources(self.run, self.demand, promised)
        {
            return;
        }

        for borrower in self
            .state
            .host_borrowers(self.pool)
            .filter(|other| other.tenant != self.run.tenant)
        {
            self.rules
                .entry(&borrower.tenant)
                .or_insert(VictimRule::HostResources);
        }
    }

    fn spare_by_score(&self, borrower: &TenantName) -> u64 {
        let used = |name: &TenantName| self.used_after(self.pool.into(), name);
        self.restraint
            .map_or(u64::MAX, |restraint| restraint.spare_milli(borrower, used))
    }

    fn own_rule(&self, level: Option<u32>) -> Option<VictimRule> {
        let spec = &self.run.spec;
        let own = self
            .state
            .preemptible_runs(self.pool)?
            .get(&self.run.tenant)?;
        let (lowest, _) = own.first()?;
        let priority = spec.effective_priority();
        (!spec.never_preempts && (priority > *lowest || priority == *lowest && level.is_some()))
            .then_some(VictimRule::Own { priority, level })
    }

    /// Returns whether the run may preempt borrowers: not if its tenant has no sub-tenants and would exceed its quota.
    fn may_reclaim(&self) -> bool {
        let (own, tenants) = (&self.run.tenant, self.state.tenants());
        let wanted_milli = self
            .state
            .used_milli(own, self.pool)
            .saturating_add(self.context.promised.on(self.pool.into(), own))
            .saturating_add(self.run.spec.gpu_milli());
        quotas::quota_of(tenants, own, self.pool)
            .is_none_or(|quota| wanted_milli <= quota.quota_milli)
            || tenants.children(Some(own)).next().is_some()
            || self.run.spec.has_first_call()
    }

    /// Returns the candidate nodes, cheapest first.
    fn shortlist(&mut self) -> BinaryHeap<Reverse<NodeOption<'a>>> {
        let mut occupancy = self.context.occupancy.borrow_mut();
        occupancy.refresh(self.state, self.pool);
        let mut search = NodeSearch {
            state: self.state,
            order: self.order,
            restraint: self.restraint,
            rules: vec![None; occupancy.tenant_count()],
            needed_milli: self.demand.gpu_milli(),
            minimum_run_us: match self.run.spec.precedence() {
                Some(_) => 0,
                None => self.state.policy().minimum_run_ms.saturating_mul(1000),
            },
            replan_at_us: self.replan_at_us,
        };
        for (tenant, rules) in &self.rules {
            if let Some(number) = occupancy.tenant_index(tenant) {
                search.rules[number] = Some(*rules);
            }
        }
        let with_room = nodes_with_room_soon(self.state, self.pool, self.demand);
        let listed = search.shortlist(&occupancy, with_room);
        self.replan_at_us = search.replan_at_us;
        let nodes = self.state.nodes();
        let to_option = |(loss, count, name): (_, _, &NodeName)| {
            let bound = match self.objective {
                Objective::LostWork => loss,
                Objective::PreemptedGpus => Loss::default(),
            };
            Some(Reverse((bound, count, nodes.get_key_value(name)?.0, None)))
        };
        listed.into_iter().filter_map(to_option).collect()
    }

    /// Finds the cheapest victims that let one rank fit `node`. The list is empty if the rank already fits.
    fn evaluate_node(
        &mut self,
        node: &'a Node,
        chosen: &[Victim],
        banned: &BTreeSet<(&NodeName, RunId)>,
    ) -> Option<NodeOption<'a>> {
        let name = &node.description.name;
        if !self.is_open(node) {
            return None;
        }
        let (mut gone, staying): (Vec<&Run>, Vec<&Run>) = self
            .runs_on(node)
            .partition(|run| self.is_gone(run, chosen));
        let (view, demand, already) = (self.usable_part(node)?, self.demand, gone.len());
        let mut candidates: Vec<(Victim, &Run)> = Vec::new();
        if !fits_without(&view, demand, &gone) {
            for run in staying {
                if !banned.contains(&(name, run.id)) && self.is_candidate(run) {
                    candidates.push((self.victim(run), run));
                }
            }
        }
        candidates.sort_unstable_by_key(|(victim, _)| *victim);
        if !make_room(
            &view,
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
        if self
            .exchange
            .as_ref()
            .is_some_and(|one| taken.len() > one.victims.len())
        {
            return None;
        }
        let loss = Loss {
            tier: taken.iter().map(|(loss, _)| loss.tier).max().unwrap_or(0),
            work: taken.iter().map(|(loss, _)| loss.work).sum(),
        };
        Some((loss, taken.len(), name, Some(taken)))
    }

    /// Returns the node without what other preemptors and reservations take from it.
    fn usable_part<'n>(&self, node: &'n Node) -> Option<Cow<'n, Node>> {
        let mut view = self.state.node_as_seen_by_preemptor(
            self.context.with_nominations(node),
            self.run,
            self.order.now_us,
        )?;
        let reserved = self
            .context
            .reserved_against(self.run, &node.description.name);
        if reserved.is_empty() {
            return Some(view);
        }

        // Borrowers on the rest of a reserved node must still yield to a quota.
        if !self.is_within_quota() {
            return None;
        }
        for (device, grants) in node
            .description
            .devices
            .iter()
            .zip(&mut view.to_mut().devices)
        {
            grants.is_withheld |= reserved
                .iter()
                .any(|rank| rank.devices.contains(&device.id));
        }
        // If the run fits already, it is the reserved CPUs or memory that kept it off.
        (!fits_without(&view, self.demand, &[])).then_some(view)
    }

    fn is_open(&self, node: &Node) -> bool {
        node.description.pool == *self.pool
            && node.is_ready()
            && !self
                .state
                .nodes_closed_by_move(self.run, self.pool)
                .contains(&node.description.name)
            && !self.context.nodes_taken.contains(&node.description.name)
    }

    fn runs_on(&self, node: &'a Node) -> impl Iterator<Item = &'a Run> + use<'a> {
        let runs = self.state.runs();
        node.members.iter().filter_map(|key| runs.get(&key.run))
    }

    /// Returns whether the run is in `victims`, or is already stopping and no preempting run waits for its GPUs.
    fn is_gone(&self, run: &Run, victims: &[Victim]) -> bool {
        victims.iter().any(|(_, id)| *id == run.id) || self.state.is_stopping_without_preemptor(run)
    }

    fn victim(&self, run: &Run) -> Victim {
        if self.objective == Objective::PreemptedGpus {
            let work = run.held_milli().into();
            return (Loss { tier: 0, work }, run.id);
        }

        let of_trial = self.exchange.as_ref().and_then(|one| one.tier(run));
        let ordinary = || LevelSchedule::of(run).map_or(0, |live| self.order.tier(&live));
        let loss = Loss {
            // A borrowing replica is young, so by lost work alone it would go first.
            tier: if run.spec.precedence().is_some() {
                u32::MAX
            } else if run.spec.launch.workspace.is_some() {
                // Somebody is working in it, and its kernels' memory is not saved.
                u32::MAX - 1
            } else {
                of_trial.unwrap_or_else(ordinary)
            },
            work: self.order.cost(run),
        };
        (loss, run.id)
    }

    /// Returns whether `victim` may be preempted for this run and has passed its minimum run time.
    fn is_candidate(&mut self, victim: &Run) -> bool {
        if !self.rules.contains_key(&victim.tenant)
            || self.context.stopped.contains(&victim.id)
            || self
                .exchange
                .as_ref()
                .is_some_and(|one| !one.allows(victim))
            || !self.may_preempt(victim)
        {
            return false;
        }
        let exempt_until_us = self.state.exempt_until_us(victim, self.run);
        let is_exempt = exempt_until_us > self.order.now_us;
        if is_exempt {
            keep_earliest(&mut self.replan_at_us, exempt_until_us);
        }
        !is_exempt
    }

    fn may_preempt(&self, victim: &Run) -> bool {
        let reason = self.state.preemption_reason_with(
            (self.run, self.demand),
            victim,
            self.order.now_us,
            |dimension, name| self.freed.on(dimension, name),
            |dimension, name| self.context.promised.on(dimension, name),
        );
        match reason {
            Some(StopReason::FairShare { .. } | StopReason::TimeSlice { .. }) => {
                self.context.fair_share.is_some()
                    && self
                        .restraint
                        .is_none_or(|restraint| restraint.justifies_loss_of(victim))
                    && victim.held_milli() <= self.spare_by_score(&victim.tenant)
            }
            reason => reason.is_some(),
        }
    }

    /// Adds `victim` to `chosen` if it is still preemptible after the earlier choices.
    fn choose(&mut self, victim: Victim, chosen: &mut Vec<Victim>) -> bool {
        if chosen.contains(&victim) {
            return true;
        }
        let Some(run) = self.state.runs().get(&victim.1) else {
            return false;
        };
        if !self.may_preempt(run) {
            return false;
        }
        self.freed.count_victim(self.state, run, true);
        self.has_chosen = true;
        chosen.push(victim);
        true
    }

    /// Adds victims, cheapest first, until the run exceeds no tenant limit. Returns whether quotas then allow it.
    fn satisfy_quotas(&mut self, chosen: &mut Vec<Victim>) -> bool {
        let mut others: Option<Vec<Victim>> = None;
        while let Some((model, tenant)) = self.over_limit(chosen) {
            if others.is_none() {
                others = Some(self.candidates_below(&tenant, model.as_deref(), chosen));
            }
            let Some(next) = others.as_mut().and_then(Vec::pop) else {
                return false;
            };
            self.choose(next, chosen);
        }
        self.passes_quotas(chosen)
    }

    fn passes_quotas(&self, chosen: &[Victim]) -> bool {
        self.state
            .dimensions(self.pool, self.demand)
            .all(|dimension| match self.quota_status(dimension) {
                QuotaStatus::Guaranteed => true,
                QuotaStatus::OverLimit { .. } => false,
                QuotaStatus::Borrows { .. } => {
                    self.state
                        .may_exceed_quota(&self.run.tenant, &self.run.spec, dimension)
                        && self.can_borrow(chosen, dimension)
                }
            })
    }

    /// Returns the preemptible runs of a tenant and its descendants that are not yet victims, cheapest last.
    fn candidates_below(
        &mut self,
        tenant: &TenantName,
        model: Option<&str>,
        chosen: &[Victim],
    ) -> Vec<Victim> {
        let state = self.state;
        let below = state
            .preemptible_runs(self.pool)
            .into_iter()
            .flatten()
            .filter(|(name, _)| {
                tenant_and_ancestors(state.tenants(), name).any(|ancestor| ancestor.name == *tenant)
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

    /// Drops unnecessary victims, most expensive first. A victim can become unnecessary when a preempted gang frees
    /// several nodes, or when a run preempted to satisfy a tenant limit also frees capacity.
    fn prune_victims(&mut self, chosen: &mut Vec<Victim>, nodes: &mut BTreeSet<NodeName>) {
        let ranks = self.run.spec.nodes as usize;
        let mut costliest_first = chosen.clone();
        costliest_first.sort_unstable_by(|a, b| b.cmp(a));
        for victim in costliest_first {
            if chosen.len() < 2 {
                return;
            }
            let Some(run) = self.state.runs().get(&victim.1) else {
                continue;
            };
            let before = (self.freed.clone(), chosen.clone());
            self.freed.count_victim(self.state, run, false);
            chosen.retain(|other| *other != victim);
            let fitting = self.fitting_nodes(chosen);
            if fitting.len() >= ranks && self.passes_quotas(chosen) {
                *nodes = fitting.into_iter().take(ranks).cloned().collect();
            } else {
                (self.freed, *chosen) = before;
            }
        }
    }

    /// Returns the nodes that fit one rank once `victims` have exited.
    fn fitting_nodes(&self, victims: &[Victim]) -> Vec<&'a NodeName> {
        let runs = victims
            .iter()
            .filter_map(|(_, run)| self.state.runs().get(run));
        let mut names: BTreeSet<&NodeName> = runs.flat_map(nodes_of).collect();
        names.extend(nodes_with_room_soon(self.state, self.pool, self.demand));
        let fits_rank = |name: &&NodeName| {
            self.state.nodes().get(*name).is_some_and(|node| {
                let gone = self.runs_on(node).filter(|run| self.is_gone(run, victims));
                let gone: Vec<&Run> = gone.collect();
                self.is_open(node)
                    && self
                        .usable_part(node)
                        .is_some_and(|view| fits_without(&view, self.demand, &gone))
            })
        };
        names.into_iter().filter(fits_rank).collect()
    }

    /// Returns a tenant's usage once all stopping runs have exited and their preemptors have started.
    fn used_after(&self, dimension: QuotaDimension<'_>, name: &TenantName) -> u64 {
        self.state
            .used_on(name, dimension)
            .saturating_sub(self.state.stopping_on(name, dimension))
            .saturating_sub(self.freed.on(dimension, name))
            .saturating_add(self.context.promised.on(dimension, name))
    }

    /// Returns the run's quota status after the planned preemptions.
    fn quota_status(&self, dimension: QuotaDimension<'_>) -> QuotaStatus {
        self.state
            .quota_status(&self.run.tenant, &self.run.spec, dimension, |name| {
                self.used_after(dimension, name)
            })
    }

    /// Returns the GPU model and tenant of the first hard GPU limit that the run would exceed despite the preemptions.
    /// For production, the quota is such a limit if other tenants do not lend what its tenant would then borrow.
    fn over_limit(&self, chosen: &[Victim]) -> Option<(Option<String>, TenantName)> {
        self.state
            .dimensions(self.pool, self.demand)
            .find_map(|dimension| match self.quota_status(dimension) {
                QuotaStatus::OverLimit { tenant, .. } => {
                    Some((dimension.model.map(str::to_owned), tenant))
                }
                QuotaStatus::Borrows { .. }
                    if self.run.spec.has_first_call() && !self.can_borrow(chosen, dimension) =>
                {
                    let (owner, _) =
                        quotas::nearest_quota(self.state.tenants(), &self.run.tenant, dimension)?;
                    Some((dimension.model.map(str::to_owned), owner.name.clone()))
                }
                _ => None,
            })
    }

    /// Returns whether, after the planned preemptions, the run fits without the idle quota that others do not lend.
    fn can_borrow(&self, chosen: &[Victim], dimension: QuotaDimension<'_>) -> bool {
        let tenants = self.state.tenants();
        let reserved = quotas::withheld_milli(tenants, dimension, &self.run.tenant, |name| {
            self.used_after(dimension, name)
        });
        // A run awaiting its victims counts against every GPU model it accepts, which can hide quota that its tenant
        // does not lend. So with lending limits, go on and subtract such runs from the idle capacity.
        if reserved == 0 && (dimension.model.is_none() || !tenants.has_lend_limits(dimension)) {
            return true;
        }
        let promised: u64 = tenants
            .values()
            .filter(|tenant| tenant.parent.is_none())
            .map(|tenant| self.context.promised.on(dimension, &tenant.name))
            .sum();
        let idle = self.idle_after(chosen, dimension).saturating_sub(promised);
        self.run.spec.gpu_milli().saturating_add(reserved) <= idle
    }

    /// Returns the idle milli-GPUs once all stopping runs have exited. Only ready nodes count.
    fn idle_after(&self, chosen: &[Victim], dimension: QuotaDimension<'_>) -> u64 {
        let stops = |run: RunId| {
            self.context.stopped.contains(&run)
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
            .filter(|(device, _)| dimension.model.is_none_or(|model| device.model == model))
            .filter(|(_, grants)| !grants.is_withheld)
            .map(|(_, grants)| {
                let stays = grants.holders.iter().filter(|(key, _)| !stops(key.run));
                let held: u32 = stays.map(|(_, grant)| grant.share_milli).sum();
                u64::from(WHOLE_DEVICE_MILLI.saturating_sub(held))
            })
            .sum()
    }
}
