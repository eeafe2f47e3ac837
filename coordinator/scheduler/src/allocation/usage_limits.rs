//! Counts a plan's runs towards the usage limits of tenants and tokens.

use crate::plan::Plan;
use coordinator_admission::quotas::{LimitKind, Tenant, Usage, UsageLimits};
use coordinator_core::queues::PlannedStarts;
use coordinator_core::quotas::{TenantUse, limited_tokens};
use coordinator_core::runs::Run;
use coordinator_core::state::State;
use platform_spec::{PoolName, RunId};
use std::collections::{BTreeMap, BTreeSet};

/// One tenant's usage limits in a pool, and what counts towards them.
#[derive(Default)]
pub struct TenantLimits<'a> {
    /// Whether the tenant or an ancestor has usage limits.
    pub applies: bool,
    limits: Option<&'a UsageLimits>,
    used: Option<&'a TenantUse>,
    /// The GPUs of planned placements, by person.
    pub starts: PlannedStarts,
    /// The CPUs and memory of planned placements, and everything that waiting preemptors request.
    planned: TenantUse,
}

impl<'a> TenantLimits<'a> {
    pub fn new(
        state: &'a State,
        tenant: &'a Tenant,
        pool: &PoolName,
        parent: Option<&Self>,
    ) -> Self {
        let limits = tenant.usage_limits.get(pool);
        Self {
            applies: limits.is_some() || parent.is_some_and(|parent| parent.applies),
            limits,
            used: limits.and_then(|_| state.limited_use(&tenant.name, pool)),
            ..Self::default()
        }
    }

    pub fn exceeded(&self, run: &Run) -> Option<LimitKind> {
        let limits = self.limits?;
        let person = run.person();

        let held = self
            .used
            .map(|used| used.usage(Some(person)))
            .unwrap_or_default();
        let mut used = held.plus(self.planned.usage(Some(person)));
        used.user_gpu_milli += self.starts.gpu_milli(person);
        Some(limits.excess(used, Usage::of(&run.spec))?.kind)
    }

    pub fn add_placed(&mut self, run: &Run) {
        let usage = Usage::of(&run.spec);
        if run.spec.serving.is_none() {
            self.starts.add(run.person(), usage.user_gpu_milli);
        }
        self.planned.count(
            run.person(),
            Usage {
                user_gpu_milli: 0,
                ..usage
            },
            true,
        );
    }

    pub fn add_preemptor(&mut self, run: &Run) {
        self.planned.count(run.person(), Usage::of(&run.spec), true);
    }
}

/// The milli-GPUs that a plan adds to each limited token. A token's limit spans pools, so they are read from the whole
/// plan, when a run with such a token is checked.
#[derive(Default)]
pub struct PlannedTokens {
    added_milli: BTreeMap<String, u64>,
    counted: BTreeSet<RunId>,
    /// How many of the plan's placements were read. `None` before the first check.
    read_placements: Option<usize>,
}

impl PlannedTokens {
    pub fn is_exceeded(&mut self, state: &State, run: &Run, plan: &Plan) -> bool {
        if limited_tokens(&run.spec).next().is_none() {
            return false;
        }

        if self.read_placements.is_none() {
            for preemptor in state
                .stopping_runs()
                .filter_map(|victim| state.waiting_preemptor(victim.stop_reason()?))
            {
                self.add(preemptor);
            }
        }
        let read = self
            .read_placements
            .replace(plan.placements.len())
            .unwrap_or(0);
        let placed = plan
            .placements
            .iter()
            .skip(read)
            .map(|placement| placement.run);
        let preemptors = plan
            .preemptions
            .iter()
            .map(|preemption| preemption.claimant);
        for other in placed
            .chain(preemptors)
            .filter_map(|id| state.runs().get(&id))
        {
            self.add(other);
        }

        let own_milli = if self.counted.contains(&run.id) {
            run.spec.gpu_milli()
        } else {
            0
        };
        let used_milli = |token: &str| {
            state.token_used_milli(token) + self.added_milli.get(token).unwrap_or(&0) - own_milli
        };
        state.exceeded_token_limit(&run.spec, used_milli).is_some()
    }

    pub fn add(&mut self, run: &Run) {
        if limited_tokens(&run.spec).next().is_some() && self.counted.insert(run.id) {
            for token in limited_tokens(&run.spec) {
                *self.added_milli.entry(token.clone()).or_default() += run.spec.gpu_milli();
            }
        }
    }
}
