//! One scheduling pass over a pool: places waiting runs on free capacity in fair-share order.
//!
//! During a pass, capacity only shrinks and usage only grows. So once a run does not fit or hits a limit, the identical
//! runs queued behind it are skipped. A shorter run may still fit on reserved devices (backfill), so failures are
//! cached by how many reservations the run could use. `MAX_BLOCKED_QUEUES` limits the blocked queues examined for each
//! tenant separately, so one tenant's backlog cannot hide another tenant's run that fits.

use super::defragmentation::{self, MoveSearch};
use super::device_models::ModelQuotas;
use super::fair_share::{Phase, PlannedUsage};
use super::nominations::{Nomination, Nominations, Preemptor};
use super::tenant_cursor::TenantCursor;
use super::tenant_order::TenantOrder;
use crate::backfill::{self, AvailabilityCache, MAX_RESERVATIONS, Reservation, Reserver};
use crate::candidates::interleave_tenants;
use crate::pipeline_limit;
use crate::placement::{Gang, Inventory, Placer};
use crate::plan::{MAX_PLACEMENTS, Plan};
use coordinator_admission::quotas::{self, LimitKind, QuotaDimension, QuotaStatus, Tenants};
use coordinator_admission::runs::total_memory_caps;
use coordinator_core::placement::{Placement, Preemption, RankPlacement};
use coordinator_core::queues::ShapeQueues;
use coordinator_core::runs::{Rank, Run};
use coordinator_core::state::State;
use platform_spec::{NodeName, PoolName, RankDemand, RunId, TenantName};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum runs per pass that are checked for whether they can reclaim lent quota. Each check scans the tenants.
const MAX_RECLAIM_CHECKS: usize = 32;

pub struct Pass<'a> {
    state: &'a State,
    pool: &'a PoolName,
    now_us: u64,
    inventory: &'a mut Inventory,
    planned: PlannedUsage<'a>,
    /// Usage per device model, if the pool has per-model quotas.
    models: ModelQuotas<'a>,
    /// For each demand, the fewest ranks that did not fit. The index is the number of reservations the run could use.
    blocked: [BTreeMap<RankDemand, u32>; MAX_RESERVATIONS + 1],
    /// Runs that are waiting for the runs they preempted to exit, with the capacity set aside for each.
    nominated: BTreeMap<RunId, Nomination>,
    reserved: Vec<Reservation>,
    reserver: Reserver<'a>,
    /// The first run of each queue that is blocked by capacity or quota, in scheduling order.
    blocked_heads: Vec<RunId>,
    /// The first run of each queue that is blocked only by capacity, with the phase in which it was tried.
    without_room: Vec<(RunId, Phase)>,
    planned_milli: u64,
    /// GPU memory (MiB) that this plan adds to each cap on an ML model's total. Keyed by model name or `prefix*`.
    planned_sums_mib: Option<BTreeMap<String, u64>>,
    placed: BTreeSet<RunId>,
    /// How many more pipelines may start in a provisioned pool. Computed when the first one is tried.
    pipelines_left: Option<usize>,
    searches: usize,
    /// Set while placing preemptors. No reservations are made then, since they could take the capacity being freed.
    is_placing_preemptors: bool,
    /// The tenant of each run that has been checked for reclaimable quota. One tenant must not use up all checks.
    reclaim_checks: Vec<TenantName>,
    /// Set while placing runs whose first choice is another pool. Such runs neither reserve nor preempt here.
    is_placing_fallbacks: bool,
}

/// The result of trying to place one run.
enum Outcome {
    Placed,
    /// The run would have to borrow quota, so its queue is tried again after all runs that are within quota.
    WouldBorrow,
    /// The run's queue is blocked by capacity or quota.
    Blocked,
    /// The run's queue is blocked by a GPU memory cap or a usage limit, so freeing capacity would not help.
    Capped,
    /// The run's person is at their limit, but colleagues in its queue may start.
    AtUserLimit,
    /// This run cannot start, but others in its queue may.
    Skipped,
}

impl<'a> Pass<'a> {
    pub fn new(
        state: &'a State,
        pool: &'a PoolName,
        inventory: &'a mut Inventory,
        availability: &'a mut AvailabilityCache,
        now_us: u64,
    ) -> Self {
        Self {
            state,
            pool,
            now_us,
            inventory,
            planned: PlannedUsage::new(state, pool),
            models: ModelQuotas::of(state, pool),
            blocked: Default::default(),
            nominated: BTreeMap::new(),
            reserved: Vec::new(),
            reserver: Reserver::new(state, now_us, availability),
            blocked_heads: Vec::new(),
            without_room: Vec::new(),
            planned_milli: 0,
            planned_sums_mib: None,
            placed: BTreeSet::new(),
            pipelines_left: None,
            searches: 0,
            is_placing_preemptors: false,
            reclaim_checks: Vec::new(),
            is_placing_fallbacks: false,
        }
    }

    pub fn searches(&self) -> usize {
        self.searches
    }

    pub fn blocked_heads(&self) -> &[RunId] {
        &self.blocked_heads
    }

    /// Returns the placements set aside for runs that are waiting for the runs they preempted to exit.
    pub fn nominated(&self) -> &BTreeMap<RunId, Nomination> {
        &self.nominated
    }

    pub fn reservations(&self) -> &[Reservation] {
        &self.reserved
    }

    /// Moves small runs to make room for one blocked run. Call only if the pass placed nothing.
    ///
    /// `plan.preemptions[first..]` are this pool's fair-share and time-slice preemptions, which normally take
    /// precedence over moves. The moves replace these preemptions if the blocked run is within quota and a preemption
    /// is on behalf of a borrowing run, which could otherwise take the freed node.
    pub fn defragment(&mut self, first: usize, plan: &mut Plan) {
        let mut waiting = std::mem::take(&mut self.without_room);
        let preemptions = &plan.preemptions[first..];
        if !preemptions.is_empty() {
            let is_for_borrower =
                |one: &Preemption| waiting.contains(&(one.claimant, Phase::Borrowing));
            if !preemptions.iter().any(is_for_borrower) {
                return;
            }
            waiting.retain(|(_, phase)| *phase == Phase::Guaranteed);
        }
        if !defragmentation::is_allowed(self.state, self.pool) {
            return;
        }
        for (id, phase) in waiting {
            if let Some(moves) = self.moves_for(id, phase, plan) {
                plan.preemptions.truncate(first);
                return plan.preemptions.extend(moves);
            }
        }
    }

    fn moves_for(&mut self, id: RunId, phase: Phase, plan: &mut Plan) -> Option<Vec<Preemption>> {
        let run = self.state.runs().get(&id);
        let run = run.filter(|run| {
            !self.nominated.contains_key(&id) && self.planned.exceeded_limit(run, plan).is_none()
        })?;
        let mut search = MoveSearch {
            state: self.state,
            pool: self.pool,
            run,
            demand: &self.state.demand_in(self.pool, &run.spec),
            now_us: self.now_us,
            replan_at_us: None,
        };
        // As in placement, a borrower's reservation does not block a run within quota.
        let is_open = |index: &Reservation| {
            index.run == id || (phase == Phase::Guaranteed && !index.guaranteed)
        };
        let open: Vec<usize> = (0..self.reserved.len())
            .filter(|index| is_open(&self.reserved[*index]))
            .collect();
        open.iter()
            .for_each(|index| self.set_reserved(*index, false));
        let moves = search.moves(self.inventory);
        open.iter()
            .for_each(|index| self.set_reserved(*index, true));
        if let (None, Some(at_us)) = (&moves, search.replan_at_us) {
            plan.replan_at(at_us);
        }
        moves
    }

    /// Places production runs before those of any tenant, so that a replica gets the devices of the one it replaces.
    pub fn place_production(&mut self, plan: &mut Plan) {
        let state = self.state;
        let is_waiting_here =
            |run: &&Run| run.spec.pool.as_ref() == Some(self.pool) && !state.is_held(run);
        let mut runs: Vec<&Run> = state.first_calls().filter(is_waiting_here).collect();
        runs.sort_by_key(|run| Reverse(run.spec.precedence()));

        // A run that does not fit is tried again in its tenant's queue, where it can reserve and preempt.
        self.is_placing_preemptors = true;
        for run in runs {
            self.try_place(run, Phase::Borrowing, plan);
        }
        self.is_placing_preemptors = false;
    }

    /// Places preemptors (runs for which others were preempted) first. While the preempted runs are stopping, for at
    /// most one grace period, no other run may use the nodes set aside for a preemptor.
    pub fn place_preemptors(&mut self, plan: &mut Plan) {
        let mut stopping: BTreeMap<RunId, Vec<&Run>> = BTreeMap::new();
        // Include cancelled and evicted runs: the victims were chosen assuming that these free their capacity too.
        let mut leaving: Vec<&Run> = Vec::new();
        for run in self.state.stopping_runs() {
            let reason = run.stop_reason();
            match reason.and_then(|reason| self.state.waiting_preemptor(reason)) {
                Some(preemptor) => stopping.entry(preemptor.id).or_default().push(run),
                None => leaving.push(run),
            }
        }
        let mut waiting = Vec::new();
        self.is_placing_preemptors = true;
        for run in self.state.preemptors() {
            if run.spec.pool.as_ref() != Some(self.pool) || self.is_skipped(run) {
                continue;
            }
            if self.state.exceeded_usage_limit(run, self.pool).is_some() {
                continue;
            }
            let victims = stopping.remove(&run.id).unwrap_or_default();
            let outcome = if self.placed.contains(&run.id) {
                Outcome::Placed
            } else {
                self.try_place(run, Phase::Borrowing, plan)
            };
            match outcome {
                // The preemptor started elsewhere, so its victims' capacity is available to other preemptors.
                Outcome::Placed => leaving.extend(victims),
                // Set no nodes aside for this run: it is blocked by a cap or a limit, not by capacity.
                Outcome::Capped | Outcome::AtUserLimit if victims.is_empty() => {}
                _ => waiting.push(Preemptor { run, victims }),
            }
        }
        self.is_placing_preemptors = false;
        // Forget which demands did not fit, so that they are retried once the preemptors have their nodes.
        self.blocked = Default::default();
        self.nominate(waiting, leaving);
        for rank in self.nominated.values().flat_map(|later| &later.ranks) {
            self.inventory.remove_node(&rank.node);
        }
    }

    /// Sets aside a placement for each run that quotas will allow to start once the runs it preempted have exited.
    fn nominate(&mut self, waiting: Vec<Preemptor<'a>>, leaving: Vec<&'a Run>) {
        let mut nominations = Nominations::new(Placer::new(self.state, self.now_us), leaving);
        for preemptor in waiting {
            let (run, has_victims) = (preemptor.run, !preemptor.victims.is_empty());
            let demand = self.state.demand_in(self.pool, &run.spec);
            let mut variants = self.models.variants(demand.clone());
            variants.retain(|variant| self.will_pass_quotas(run, variant));
            let nominated_as = if variants.is_empty() {
                None
            } else {
                nominations.nominate(self.inventory, preemptor, &variants)
            };
            // Skip a preemptor that has no victims left and no nodes set aside. Counting it would use up its tenant's
            // quota while it waits.
            let Some(demand) = nominated_as.or(has_victims.then_some(demand)) else {
                continue;
            };
            self.planned
                .add_nominated(&run.tenant, run.spec.gpu_milli());
            self.planned.count_preemptor(run);
            self.models.add_nominated(run, &demand);
            let ranks = Vec::new();
            self.nominated.insert(run.id, Nomination { demand, ranks });
        }
        self.nominated.extend(nominations.into_entries());
    }

    /// Returns whether quotas will allow this demand once all stopping runs have exited.
    fn will_pass_quotas(&self, run: &Run, demand: &RankDemand) -> bool {
        self.dimensions(demand)
            .all(|(dimension, planned, planned_milli)| {
                let stopping = |name: &TenantName| self.state.stopping_on(name, dimension);
                let used =
                    |name: &TenantName| planned.used_milli(name).saturating_sub(stopping(name));
                match self
                    .state
                    .quota_status(&run.tenant, &run.spec, dimension, used)
                {
                    QuotaStatus::Guaranteed => true,
                    QuotaStatus::OverLimit { .. } => false,
                    QuotaStatus::Borrows { .. } => {
                        let granted = |name: &TenantName| {
                            let granted = planned.granted_milli(name);
                            granted.saturating_sub(stopping(name))
                        };
                        let idle_milli = || {
                            let idle = self
                                .state
                                .idle_on(dimension)
                                .saturating_add(self.freed_milli(dimension));
                            idle.saturating_sub(planned_milli)
                        };
                        self.state
                            .may_exceed_quota(&run.tenant, &run.spec, dimension)
                            && can_borrow(planned.tenants(), dimension, run, granted, idle_milli)
                    }
                }
            })
    }

    /// Returns the milli-GPUs that stopping runs will free on ready nodes.
    fn freed_milli(&self, dimension: QuotaDimension<'_>) -> u64 {
        let node = |rank: &Rank| {
            let node = self.state.nodes().get(&rank.node);
            node.filter(|node| node.is_ready() && node.description.pool == *dimension.pool)
        };
        self.state
            .stopping_runs()
            .flat_map(Run::live_ranks)
            .filter_map(|rank| Some((rank, node(rank)?)))
            .flat_map(|(rank, node)| {
                let grants = rank.devices.iter();
                grants.filter(|grant| !node.is_device_blocked(&grant.device))
            })
            .filter(|grant| dimension.model.is_none_or(|model| grant.model == model))
            .map(|grant| u64::from(grant.share_milli))
            .sum()
    }

    /// Returns each quota scope (pool, GPU model) of `demand`, with its usage and the milli-GPUs placed by this plan.
    fn dimensions(
        &self,
        demand: &RankDemand,
    ) -> impl Iterator<Item = (QuotaDimension<'a>, &PlannedUsage<'a>, u64)> {
        let of_pool = (
            QuotaDimension::from(self.pool),
            &self.planned,
            self.planned_milli,
        );
        std::iter::once(of_pool).chain(self.models.dimension_of(demand))
    }

    /// Places waiting runs in fair-share order: first those within quota, then those that borrow.
    pub fn place_waiting(
        &mut self,
        tenants: &'a BTreeMap<TenantName, ShapeQueues>,
        plan: &mut Plan,
    ) {
        self.planned.reserve(self.state.tenants().len());
        let mut cursors: Vec<TenantCursor<'a>> = tenants
            .iter()
            .filter_map(|(tenant, queues)| {
                let is_stopped = self.state.is_tenant_budget_blocked(tenant);
                Some(TenantCursor::new(
                    self.planned.load(tenant)?,
                    queues,
                    is_stopped,
                ))
            })
            .collect();
        self.run_phase(&mut cursors, Phase::Guaranteed, plan);
        if !self.is_placing_fallbacks {
            interleave_tenants(self.state, &mut self.blocked_heads);
        }
        for cursor in &mut cursors {
            cursor.queues.resume_deferred();
        }
        self.run_phase(&mut cursors, Phase::Borrowing, plan);

        // Victims are sought for the first few blocked runs only.
        if self.state.first_calls().next().is_some() {
            let runs = self.state.runs();
            self.blocked_heads.sort_by_cached_key(|id| {
                Reverse(
                    runs.get(id)
                        .filter(|run| run.spec.has_first_call())
                        .map(|run| run.spec.precedence()),
                )
            });
        }
    }

    /// Places runs that fall back to this pool. Call after their more preferred pools have been scheduled.
    pub fn place_fallbacks(
        &mut self,
        tenants: &'a BTreeMap<TenantName, ShapeQueues>,
        plan: &mut Plan,
    ) {
        self.is_placing_fallbacks = true;
        // Discard the cached GPU memory totals, because the plan has placed runs in other pools since.
        self.planned_sums_mib = None;
        self.place_waiting(tenants, plan);
        self.is_placing_fallbacks = false;
    }

    /// Returns whether to try the run here: it is not placed yet, and is not waiting for preemptions in another pool.
    fn is_eligible(&self, run: &Run, plan: &Plan) -> bool {
        if !self.is_placing_fallbacks {
            return !self.placed.contains(&run.id);
        }
        let is_awaiting = run.has_claim && self.state.has_stopping_victims(run.id);
        !is_awaiting && !plan.places(run.id)
    }

    fn run_phase(&mut self, cursors: &mut [TenantCursor<'a>], phase: Phase, plan: &mut Plan) {
        let mut order = TenantOrder::default();
        for (position, cursor) in cursors.iter_mut().enumerate() {
            order.set(
                &self.planned,
                phase,
                cursor.tenant,
                position,
                cursor.peek(&self.planned),
            );
        }
        while let Some(position) = order.first() {
            if plan.placements.len() >= MAX_PLACEMENTS {
                return;
            }
            let cursor = &mut cursors[position];
            self.planned.focus(cursor.tenant);
            let Some(place) = cursor.peek(&self.planned) else {
                // Should be unreachable. Remove the tenant so that the loop terminates.
                order.set(&self.planned, phase, cursor.tenant, position, None);
                continue;
            };
            let outcome = match self.state.runs().get(&place.run()) {
                Some(run) if self.is_eligible(run, plan) => self.try_place(run, phase, plan),
                _ => Outcome::Skipped,
            };
            match outcome {
                Outcome::Placed | Outcome::Skipped => cursor.queues.advance(),
                Outcome::AtUserLimit => cursor.queues.skip_user(),
                Outcome::Capped => cursor.queues.close_queue(),
                Outcome::WouldBorrow => cursor.queues.defer_queue(),
                Outcome::Blocked => {
                    if !self.is_placing_fallbacks {
                        self.blocked_heads.push(place.run());
                    }
                    cursor.block_queue();
                }
            }
            order.set(
                &self.planned,
                phase,
                cursor.tenant,
                position,
                cursor.peek(&self.planned),
            );
        }
    }

    /// Checks the limits that can differ between the runs of one queue: budgets of cost tags, and the pipeline limit.
    fn is_skipped(&mut self, run: &Run) -> bool {
        if self.pipelines_left.is_none() {
            self.pipelines_left = pipeline_limit::remaining(self.state, self.pool, &run.spec);
        }
        (self.pipelines_left == Some(0) && run.spec.launch.pipeline.is_some())
            || self.state.is_budget_blocked(&run.tenant, &run.spec)
    }

    fn try_place(&mut self, run: &Run, phase: Phase, plan: &mut Plan) -> Outcome {
        if self.is_skipped(run) {
            return Outcome::Skipped;
        }
        match self.planned.exceeded_limit(run, plan) {
            Some(LimitKind::UserGpus) => return Outcome::AtUserLimit,
            Some(_) => return Outcome::Capped,
            None => {}
        }

        let demand = self.state.demand_in(self.pool, &run.spec);
        if self.models.has_quotas() && demand.devices > 0 {
            return self.try_each_model(run, demand, phase, plan);
        }
        let outcome = match self.check_quotas(run, &demand, phase) {
            Ok(_) => self.allocate(run, &demand, plan),
            Err(outcome) => return outcome,
        };
        match outcome {
            Some(outcome) => outcome,
            None => {
                if !self.is_placing_preemptors && !self.is_placing_fallbacks {
                    self.without_room.push((run.id, phase));
                }
                // A reservation made in the borrowing phase never blocks runs within quota.
                self.maybe_reserve(run, &demand, phase == Phase::Guaranteed, plan);
                Outcome::Blocked
            }
        }
    }

    /// Tries each acceptable device model, those within quota first. Reserves devices of at most one model.
    fn try_each_model(
        &mut self,
        run: &Run,
        demand: RankDemand,
        phase: Phase,
        plan: &mut Plan,
    ) -> Outcome {
        let (mut would_borrow, mut is_capped) = (false, false);
        let mut allowed: Vec<(bool, RankDemand)> = Vec::new();
        for variant in self.models.variants(demand) {
            match self.check_quotas(run, &variant, phase) {
                Ok(is_guaranteed) => allowed.push((is_guaranteed, variant)),
                Err(Outcome::WouldBorrow) => would_borrow = true,
                Err(_) => {}
            }
        }
        allowed.sort_by_key(|(is_guaranteed, _)| !is_guaranteed);
        let mut without_room: Option<(bool, RankDemand)> = None;
        for (is_guaranteed, variant) in allowed {
            match self.allocate(run, &variant, plan) {
                Some(Outcome::Placed) => return Outcome::Placed,
                Some(_) => is_capped = true,
                None => without_room = without_room.or(Some((is_guaranteed, variant))),
            }
        }
        if would_borrow {
            return Outcome::WouldBorrow;
        }
        match without_room {
            Some((is_guaranteed, variant)) => {
                let is_guaranteed = is_guaranteed && !run.has_claim;
                self.maybe_reserve(run, &variant, is_guaranteed, plan);
                Outcome::Blocked
            }
            None if is_capped => Outcome::Capped,
            None => Outcome::Blocked,
        }
    }

    /// Checks whether quotas allow `demand` in this phase. On success, returns whether the run is within quota.
    fn check_quotas(&self, run: &Run, demand: &RankDemand, phase: Phase) -> Result<bool, Outcome> {
        let mut would_borrow = self.state.borrows_host_resources(&run.spec, self.pool);
        for (dimension, planned, planned_milli) in self.dimensions(demand) {
            let used = |name: &TenantName| planned.used_milli(name);
            match self
                .state
                .quota_status(&run.tenant, &run.spec, dimension, used)
            {
                QuotaStatus::Guaranteed => {}
                QuotaStatus::OverLimit { .. } => return Err(Outcome::Blocked),
                QuotaStatus::Borrows { .. }
                    if !self
                        .state
                        .may_exceed_quota(&run.tenant, &run.spec, dimension) =>
                {
                    return Err(Outcome::Blocked);
                }
                QuotaStatus::Borrows { .. } => {
                    would_borrow = true;
                    if phase == Phase::Guaranteed {
                        continue;
                    }
                    // Ignore waiting preemptors when computing how much idle quota a tenant refuses to lend, because
                    // `apply` ignores them too.
                    let granted = |name: &TenantName| planned.granted_milli(name);
                    let idle_milli = || self.state.idle_on(dimension).saturating_sub(planned_milli);
                    if !can_borrow(planned.tenants(), dimension, run, granted, idle_milli) {
                        return Err(Outcome::Blocked);
                    }
                }
            }
        }
        if would_borrow && phase == Phase::Guaranteed {
            return Err(Outcome::WouldBorrow);
        }
        Ok(!would_borrow)
    }

    /// Allocates capacity for the run. Returns `None` if it does not fit.
    fn allocate(&mut self, run: &Run, demand: &RankDemand, plan: &mut Plan) -> Option<Outcome> {
        let placed = self.take(run, demand.clone(), plan)?;
        let requested = self.state.granted_milli(&run.spec, &placed);
        if !self.charge_memory_caps(run, demand, &placed, plan) {
            self.inventory.deallocate(demand, &placed);
            return Some(Outcome::Capped);
        }
        self.planned.add(&run.tenant, requested);
        self.planned.count_placed(run);
        self.planned_milli += requested;
        self.models.add(&run.tenant, demand, requested);
        self.placed.insert(run.id);
        if let Some(left) = &mut self.pipelines_left {
            *left -= usize::from(run.spec.launch.pipeline.is_some());
        }
        plan.placements.push(Placement {
            run: run.id,
            attempt: run.next_attempt(),
            members: placed,
        });
        Some(Outcome::Placed)
    }

    /// Counts the run against the total GPU memory caps for its ML model. Returns `false` if a cap would be exceeded.
    fn charge_memory_caps(
        &mut self,
        run: &Run,
        demand: &RankDemand,
        ranks: &[RankPlacement],
        plan: &Plan,
    ) -> bool {
        let policy = self.state.policy();
        if total_memory_caps(policy, &run.spec).next().is_none() {
            return true;
        }
        let state = self.state;
        // The caps are cluster-wide, so include the plan's placements in other pools.
        let planned = self
            .planned_sums_mib
            .get_or_insert_with(|| planned_sums_mib(state, plan));
        let taken_mib = taken_mib(state, demand, ranks);
        let before_mib = |pattern: &str| planned.get(pattern).copied().unwrap_or(0);
        if state
            .exceeded_memory_cap(&run.spec, taken_mib, before_mib)
            .is_some()
        {
            return false;
        }
        for (pattern, _) in total_memory_caps(policy, &run.spec) {
            *planned.entry(pattern.to_owned()).or_default() += taken_mib;
        }
        true
    }

    /// Allocates capacity for the run. It may use devices reserved for another run if it will end early enough.
    fn take(&mut self, run: &Run, demand: RankDemand, plan: &Plan) -> Option<Vec<RankPlacement>> {
        let ranks = run.spec.nodes;
        let open: Vec<usize> = (0..self.reserved.len())
            .filter(|index| self.reserved[*index].allows_backfill(run, self.now_us))
            .collect();
        let excluded = self.state.nodes_closed_by_move(run, self.pool);
        let has_extra_nodes = excluded.is_empty() && self.state.replica_move(self.pool).is_some();
        let blocked = &self.blocked[open.len()];
        if !has_extra_nodes && blocked.get(&demand).is_some_and(|min| ranks >= *min) {
            return None;
        }
        self.searches += 1;
        for index in &open {
            self.set_reserved(*index, false);
        }
        // Cached images and code count only for single-node runs.
        let near = match ranks {
            1 => self.state.warm_nodes(run),
            _ => Vec::new(),
        };
        let gang = Gang {
            data: (!run.spec.launch.data.is_empty()).then_some((self.state, run)),
            apart_from: &self.state.nodes_of_other_replicas(run, &plan.placements),
            packs: self.state.packs_replica(run),
            ..Gang::of(run, &near)
        };
        let placer = Placer::new(self.state, self.now_us);
        let taken = placer.take(self.inventory, run, &demand, gang);
        for index in &open {
            self.set_reserved(*index, true);
        }
        if taken.is_none() && !placer.is_restricted(run) {
            self.blocked[open.len()].insert(demand, ranks);
        }
        taken
    }

    /// Reserves devices for a run that has waited too long or can reclaim quota. Each tenant gets at most one of the
    /// pool's few reservations, because the tenant's other runs wait behind that run anyway.
    fn maybe_reserve(&mut self, run: &Run, demand: &RankDemand, guaranteed: bool, plan: &Plan) {
        let is_full = self.reserved.len() >= MAX_RESERVATIONS;
        let is_disabled = self.is_placing_preemptors || self.is_placing_fallbacks;
        if is_full || is_disabled || self.has_reservation(run) {
            return;
        }
        let is_due = backfill::due_us(self.state, run) <= self.now_us;
        let can_reclaim = guaranteed && self.can_reclaim(run, demand);
        let (inventory, reserver) = (&self.inventory, &mut self.reserver);
        let excluded = self.state.nodes_closed_by_move(run, self.pool);
        let is_available = |node: &NodeName| inventory.contains(node) && !excluded.contains(node);
        let (placed, reserved) = (plan.placements.as_slice(), self.reserved.as_slice());
        let mut reservation = None;
        if can_reclaim {
            reservation = reserver.reserve_for_reclaim(run, demand, placed, reserved, is_available);
        }
        if is_due && reservation.is_none() {
            reservation =
                reserver.reserve(run, (demand, guaranteed), placed, reserved, is_available);
        }
        if let Some(reservation) = reservation {
            self.reserved.push(reservation);
            self.set_reserved(self.reserved.len() - 1, true);
        }
    }

    /// Returns whether other tenants are borrowing quota that the run is entitled to.
    fn can_reclaim(&mut self, run: &Run, demand: &RankDemand) -> bool {
        let own_checks = self
            .reclaim_checks
            .iter()
            .filter(|tenant| **tenant == run.tenant);
        if self.reclaim_checks.len() >= MAX_RECLAIM_CHECKS
            || own_checks.count() >= MAX_RECLAIM_CHECKS / 4
            || !(quotas::has_quotas(self.state.tenants(), self.pool) || self.models.has_quotas())
        {
            return false;
        }
        self.reclaim_checks.push(run.tenant.clone());
        if self.state.may_reclaim_host_resources(run, demand, |_, _| 0)
            && self
                .state
                .host_borrowers(self.pool)
                .any(|other| other.tenant != run.tenant)
        {
            return true;
        }
        let holders = self.state.preemptible_runs(self.pool).into_iter().flatten();
        holders
            .map(|(tenant, _)| tenant)
            .any(|tenant| *tenant != run.tenant && self.state.can_reclaim_from(run, demand, tenant))
    }

    fn has_reservation(&self, run: &Run) -> bool {
        let is_of_tenant = |id: &RunId| {
            self.state
                .runs()
                .get(id)
                .is_some_and(|other| other.tenant == run.tenant)
        };
        self.nominated.contains_key(&run.id)
            || self
                .reserved
                .iter()
                .any(|reserved| is_of_tenant(&reserved.run))
    }

    /// Removes a reservation's devices from the inventory, or puts them back if `is_reserved` is false.
    fn set_reserved(&mut self, index: usize, is_reserved: bool) {
        let reservation = &self.reserved[index];
        let Some(run) = self.state.runs().get(&reservation.run) else {
            return;
        };
        let mut demand = self.state.demand_in(self.pool, &run.spec);
        demand.only_model.clone_from(&reservation.model);
        if is_reserved {
            self.inventory.reallocate(&demand, &reservation.ranks);
        } else {
            self.inventory.deallocate(&demand, &reservation.ranks);
        }
    }
}

/// Returns whether enough devices are idle for a borrowing run, excluding those that owners do not lend.
fn can_borrow(
    tenants: &Tenants,
    dimension: QuotaDimension<'_>,
    run: &Run,
    granted: impl Fn(&TenantName) -> u64,
    idle_milli: impl FnOnce() -> u64,
) -> bool {
    let reserved = quotas::withheld_milli(tenants, dimension, &run.tenant, granted);
    reserved == 0 || run.spec.gpu_milli().saturating_add(reserved) <= idle_milli()
}

/// Returns the GPU memory that the placed ranks use, in MiB.
fn taken_mib(state: &State, demand: &RankDemand, ranks: &[RankPlacement]) -> u64 {
    ranks
        .iter()
        .filter_map(|rank| Some((rank, state.nodes().get(&rank.node)?)))
        .flat_map(|(rank, node)| {
            node.description
                .devices
                .iter()
                .filter(|device| rank.devices.contains(&device.id))
        })
        .map(|device| demand.memory_on(device.memory_mib))
        .sum()
}

/// Returns the MiB that the plan's placements count against each cap on an ML model's total GPU memory.
fn planned_sums_mib(state: &State, plan: &Plan) -> BTreeMap<String, u64> {
    let mut sums = BTreeMap::new();
    for placement in &plan.placements {
        let Some(run) = state.runs().get(&placement.run) else {
            continue;
        };
        for (pattern, _) in total_memory_caps(state.policy(), &run.spec) {
            let demand = state.policy().demand(&run.spec);
            *sums.entry(pattern.to_owned()).or_default() +=
                taken_mib(state, &demand, &placement.members);
        }
    }
    sums
}
