//! Sets and enforces usage limits, and counts what people, tokens and tenants use of them.

use super::index::{LimitedUse, TenantUse, adjust, update_entry};
use super::rules::MAX_QUOTA_MILLI;
use crate::queues::ShapeQueue;
use crate::runs::{Run, RunPhase};
use crate::state::{ApplyResult, Event, State};
use coordinator_admission::Rejection;
use coordinator_admission::quotas::{
    ExceededLimit, Excess, LimitKind, LimitOwner, Usage, UsageLimits,
};
use coordinator_admission::runs::unknown_pool;
use platform_spec::{PoolName, RunId, TenantName, UserName, WorkloadSpec};

const MAX_CPU_MILLI: u64 = 1_000_000_000_000;
const MAX_MEMORY_MIB: u64 = 1 << 40;

/// Returns the ids of the tokens whose limits a run counts towards.
pub fn limited_tokens(spec: &WorkloadSpec) -> impl Iterator<Item = &String> {
    spec.spender
        .iter()
        .flat_map(|spender| &spender.limited_tokens)
}

impl State {
    pub(super) fn set_usage_limits(
        &mut self,
        tenant: &TenantName,
        pool: &PoolName,
        limits: UsageLimits,
    ) -> ApplyResult {
        self.check_usage_limits(tenant, pool, limits)?;

        self.tenants.update(tenant, |tenant| {
            update_entry(&mut tenant.usage_limits, pool, |stored| *stored = limits);
        });
        self.recount_limited_use();
        self.reorder_users(tenant, pool);
        Ok(vec![Event::SettingsChanged])
    }

    /// Validates new usage limits. Also used for dry runs.
    pub fn check_usage_limits(
        &self,
        tenant: &TenantName,
        pool: &PoolName,
        limits: UsageLimits,
    ) -> Result<(), Rejection> {
        self.admission_context(tenant)?;
        if !self.pools.contains_key(pool) {
            return Err(unknown_pool(pool.as_str(), &self.pools));
        }

        for (kind, limit, max) in [
            (
                LimitKind::UserGpus,
                limits.per_user_gpu_milli,
                MAX_QUOTA_MILLI,
            ),
            (LimitKind::Cpus, limits.cpu_milli, MAX_CPU_MILLI),
            (LimitKind::Memory, limits.memory_mib, MAX_MEMORY_MIB),
        ] {
            if let Some(limit) = limit.filter(|limit| *limit > max) {
                let message = format!("a limit of {} is out of range", kind.amount(limit));
                return Err(
                    Rejection::invalid(message).allowed(format!("0 to {}", kind.amount(max)))
                );
            }
        }
        Ok(())
    }

    /// Returns the usage limit that keeps a queued run from starting in `pool` now.
    pub fn exceeded_usage_limit(&self, run: &Run, pool: &PoolName) -> Option<ExceededLimit> {
        self.exceeded_usage_limit_for(&run.spec, &run.tenant, Some(run.person()), pool)
    }

    /// Like [`Self::exceeded_usage_limit`], for a run that need not exist. An unknown person uses nothing.
    pub fn exceeded_usage_limit_for(
        &self,
        spec: &WorkloadSpec,
        tenant: &TenantName,
        person: Option<&UserName>,
        pool: &PoolName,
    ) -> Option<ExceededLimit> {
        let used = |name: &TenantName| {
            self.limited_use(name, pool)
                .map(|used| used.usage(person))
                .unwrap_or_default()
        };
        match self.tenants.exceeded_usage_limit(tenant, pool, spec, used) {
            Some(exceeded) => Some(ExceededLimit {
                person: person.cloned(),
                ..exceeded
            }),
            None => self.exceeded_token_limit(spec, |token| self.token_used_milli(token)),
        }
    }

    /// Returns the GPU limit of a token that the run would exceed, given each token's use.
    pub fn exceeded_token_limit(
        &self,
        spec: &WorkloadSpec,
        used_milli: impl Fn(&str) -> u64,
    ) -> Option<ExceededLimit> {
        if spec.is_replacement() {
            return None;
        }
        limited_tokens(spec).find_map(|token| {
            let limit = self.token_gpu_limit_milli(token);
            Some(ExceededLimit {
                excess: Excess::of(
                    LimitKind::TokenGpus,
                    limit,
                    used_milli(token),
                    spec.gpu_milli(),
                )?,
                owner: LimitOwner::Token(token.clone()),
                person: None,
            })
        })
    }

    /// Whether the active run `holder` uses some of an exceeded limit.
    pub fn counts_towards(&self, holder: &Run, limit: &ExceededLimit) -> bool {
        let is_in_scope = match &limit.owner {
            LimitOwner::Token(id) => limited_tokens(&holder.spec).any(|token| token == id),
            LimitOwner::Tenant(tenant, pool) => {
                holder.last_pool() == Some(pool) && self.is_in_subtree(&holder.tenant, tenant)
            }
        };

        let usage = Usage::of(&holder.spec);
        is_in_scope
            && match limit.excess.kind {
                LimitKind::UserGpus => {
                    usage.user_gpu_milli > 0 && limit.person.as_ref() == Some(holder.person())
                }
                LimitKind::TokenGpus => holder.held_milli() > 0,
                LimitKind::Cpus => usage.cpu_milli > 0,
                LimitKind::Memory => usage.memory_mib > 0,
            }
    }

    /// Counts the tenant's runs that go before a queued run, without those that it passes because they are at a limit.
    pub fn runs_ahead(&self, run: &Run) -> Option<u64> {
        self.derived.queues.ahead_among(run, |queue| {
            !self.passes_queue(&run.spec, &run.tenant, queue)
        })
    }

    /// Whether a usage limit blocks all runs of `queue`, and none blocks `spec`.
    pub(crate) fn passes_queue(
        &self,
        spec: &WorkloadSpec,
        tenant: &TenantName,
        queue: &ShapeQueue,
    ) -> bool {
        let is_blocked = |spec: &WorkloadSpec| {
            let pool = spec.pool.as_ref();
            pool.is_some_and(|pool| {
                self.exceeded_usage_limit_for(spec, tenant, None, pool)
                    .is_some()
            })
        };
        let first = queue
            .first()
            .and_then(|position| self.runs.get(&position.run()));
        first.is_some_and(|run| is_blocked(&run.spec)) && !is_blocked(spec)
    }

    /// Returns the milli-GPUs that the runs of a limited token hold in all pools.
    pub fn token_used_milli(&self, token_id: &str) -> u64 {
        self.derived
            .limited_use
            .tokens
            .get(token_id)
            .copied()
            .unwrap_or(0)
    }

    /// Returns a tenant's use. `None` if it uses nothing, or if neither it nor an ancestor has usage limits.
    pub fn limited_use(&self, tenant: &TenantName, pool: &PoolName) -> Option<&TenantUse> {
        self.derived.limited_use.tenants.get(pool)?.get(tenant)
    }

    /// Counts a run that was just placed.
    pub(crate) fn count_limited_start(&mut self, id: RunId) {
        self.record_user_start(id);
        self.count_live_ranks(id);
        self.update_user_standing(id);
    }

    /// Stops counting one rank of a run.
    pub(crate) fn count_limited_release(&mut self, id: RunId, gpu_milli: u64) {
        self.count_ranks(id, |_| (1, gpu_milli), false);
        self.update_user_standing(id);
    }

    pub(crate) fn recount_limited_use(&mut self) {
        self.derived.limited_use = LimitedUse::default();
        let is_active = |id: &RunId| {
            self.runs
                .get(id)
                .is_some_and(|run| run.phase == RunPhase::Active)
        };
        let active: Vec<RunId> = self.live.iter().copied().filter(is_active).collect();
        for id in active {
            self.count_live_ranks(id);
        }
    }

    fn count_live_ranks(&mut self, id: RunId) {
        self.count_ranks(
            id,
            |run| (run.live_ranks().count() as u64, run.held_milli()),
            true,
        );
    }

    /// Adds or subtracts ranks of a run. `select` returns their number and their milli-GPUs.
    fn count_ranks(&mut self, id: RunId, select: impl FnOnce(&Run) -> (u64, u64), is_added: bool) {
        let Some((run, pool)) = self
            .runs
            .get(&id)
            .and_then(|run| Some((run, run.last_pool()?)))
        else {
            return;
        };
        let (ranks, gpu_milli) = select(run);
        let counts = &mut self.derived.limited_use;

        for token in limited_tokens(&run.spec) {
            update_entry(&mut counts.tokens, token, |used| {
                adjust(used, gpu_milli, is_added)
            });
        }
        for tenant in self.tenants.limited_path(&run.tenant, pool) {
            let usage = Usage::of_ranks(&run.spec, ranks, gpu_milli);
            update_entry(&mut counts.tenants, pool, |tenants| {
                update_entry(tenants, tenant, |used| {
                    used.count(run.person(), usage, is_added)
                });
            });
        }
    }
}
