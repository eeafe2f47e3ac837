//! Hierarchical fair share: orders tenants by current and recent usage relative to their entitlement. Comparison starts
//! at the root of the tenant tree, so a department gains nothing from having more teams.
//!
//! Past usage decays with a half-life, as in Kay and Lauder's fair share scheduler (Communications of the ACM, 1988).
//! Within its quota, a tenant is ordered by current usage only.

use super::usage_limits::{PlannedTokens, TenantLimits};
use crate::plan::Plan;
use coordinator_admission::quotas::{LimitKind, MAX_TENANT_DEPTH, QuotaDimension, Tenant, Tenants};
use coordinator_core::queues::PlannedStarts;
use coordinator_core::runs::Run;
use coordinator_core::state::State;
use platform_spec::TenantName;
use std::collections::BTreeMap;

/// Weight of recent usage relative to current usage. Current usage alone is too coarse: if tenants with weights 2, 2
/// and 1 share 4 GPUs, the third always holds more than its share. Counting recent usage reduces the average error to
/// `1 / RECENT_USAGE_WEIGHT` of a GPU.
const RECENT_USAGE_WEIGHT: u64 = 8;

/// Tenants' usage of a pool or of one GPU model, including the placements planned so far. Every scheduling decision
/// queries this several times, so each tenant is loaded once and cached.
pub struct PlannedUsage<'a> {
    state: &'a State,
    dimension: QuotaDimension<'a>,
    positions: BTreeMap<&'a TenantName, usize>,
    cached: Vec<TenantUsage<'a>>,
    /// Index of the tenant whose run is being tried. Most lookups are for it or its parent.
    current: Option<usize>,
    /// Indexed like `cached`. `None` if no tenant has usage limits in the pool.
    limits: Option<Vec<TenantLimits<'a>>>,
    tokens: PlannedTokens,
    no_starts: PlannedStarts,
}

struct TenantUsage<'a> {
    tenant: &'a Tenant,
    parent: Option<usize>,
    /// Milli-GPUs used by the tenant and its descendants, including planned placements and `nominated_milli`.
    used_milli: u64,
    /// The part of `used_milli` requested by runs that are waiting for the runs they preempted to exit.
    nominated_milli: u64,
    /// Recent GPU usage of the tenant and its descendants, with older usage counting less.
    recent_milli: u64,
    quota_milli: u64,
}

/// A tenant's fair-share sort key; smaller goes first. Has one element per level of the tenant tree, root first: usage
/// divided by entitlement, in millionths, plus one so that zero can mark unused levels.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ShareKey([u64; MAX_TENANT_DEPTH]);

/// Whether the scheduler is placing runs within quota or runs that borrow. Determines how tenants are compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// Within quota: usage divided by quota, or by weight if the tenant has no quota.
    Guaranteed,
    /// Above quota: borrowed usage divided by weight.
    Borrowing,
}

impl<'a> PlannedUsage<'a> {
    pub fn new(state: &'a State, dimension: impl Into<QuotaDimension<'a>>) -> Self {
        let dimension = dimension.into();
        let has_limits =
            dimension.model.is_none() && state.tenants().has_usage_limits(dimension.pool);
        Self {
            state,
            dimension,
            limits: has_limits.then(Vec::new),
            tokens: PlannedTokens::default(),
            no_starts: PlannedStarts::default(),
            positions: BTreeMap::new(),
            cached: Vec::new(),
            current: None,
        }
    }

    pub fn tenants(&self) -> &'a Tenants {
        self.state.tenants()
    }

    /// Allocates room for `count` tenants at once.
    pub fn reserve(&mut self, count: usize) {
        self.cached.reserve(count);
        if let Some(limits) = &mut self.limits {
            limits.reserve(count);
        }
    }

    /// Speeds up the lookups of a cached tenant and its ancestors.
    pub fn focus(&mut self, position: usize) {
        self.current = Some(position);
    }

    fn position(&self, name: &TenantName) -> Option<usize> {
        std::iter::successors(self.current, |position| self.cached[*position].parent)
            .find(|position| self.cached[*position].tenant.name == *name)
            .or_else(|| self.positions.get(name).copied())
    }

    /// Caches a tenant and its ancestors. Returns the tenant's index, or `None` if it does not exist.
    pub fn load(&mut self, name: &TenantName) -> Option<usize> {
        if let Some(position) = self.position(name) {
            return Some(position);
        }

        // The recursion ends, because the tenant tree has no cycles.
        let tenant = self.state.tenants().get(name)?;
        let parent = tenant.parent.as_ref().and_then(|parent| self.load(parent));
        if let Some(limits) = &mut self.limits {
            let above = parent.map(|parent| &limits[parent]);
            let own = TenantLimits::new(self.state, tenant, self.dimension.pool, above);
            limits.push(own);
        }

        let position = self.cached.len();
        self.cached.push(TenantUsage {
            tenant,
            parent,
            used_milli: self.state.used_on(name, self.dimension),
            nominated_milli: 0,
            recent_milli: self.state.recent_milli(name, self.dimension.pool),
            quota_milli: tenant
                .quota(self.dimension)
                .map_or(0, |quota| quota.quota_milli),
        });
        self.positions.insert(&tenant.name, position);
        Some(position)
    }

    /// Returns the milli-GPUs of a tenant's subtree, including planned runs and those awaiting preempted runs' GPUs.
    pub fn used_milli(&self, tenant: &TenantName) -> u64 {
        match self.position(tenant) {
            Some(position) => self.cached[position].used_milli,
            None => self.state.used_on(tenant, self.dimension),
        }
    }

    /// Adds a proposed placement to a tenant and its ancestors.
    pub fn add(&mut self, tenant: &TenantName, milli: u64) {
        let mut next = self.load(tenant);
        while let Some(position) = next {
            let cached = &mut self.cached[position];
            cached.used_milli = cached.used_milli.saturating_add(milli);
            next = cached.parent;
        }
    }

    /// Adds a run that is waiting for preempted runs to exit. It counts towards fair share before it holds devices.
    pub fn add_nominated(&mut self, tenant: &TenantName, milli: u64) {
        self.add(tenant, milli);
        let mut next = self.load(tenant);
        while let Some(position) = next {
            let cached = &mut self.cached[position];
            cached.nominated_milli = cached.nominated_milli.saturating_add(milli);
            next = cached.parent;
        }
    }

    /// Returns the kind of usage limit that the run would exceed next to the runs that are already counted.
    pub fn exceeded_limit(&mut self, run: &Run, plan: &Plan) -> Option<LimitKind> {
        if self.tokens.is_exceeded(self.state, run, plan) {
            return Some(LimitKind::TokenGpus);
        }

        let mut exceeded = None;
        self.visit_limits(run, |limits, run| {
            exceeded = exceeded.or_else(|| limits.exceeded(run))
        });
        exceeded.filter(|_| !run.spec.is_replacement())
    }

    /// Counts a proposed placement towards usage limits and fair share among users.
    pub fn count_placed(&mut self, run: &Run) {
        self.visit_limits(run, TenantLimits::add_placed);
    }

    /// Counts a waiting preemptor towards usage limits, so that it can start when its victims have exited.
    pub fn count_preemptor(&mut self, run: &Run) {
        self.tokens.add(run);
        self.visit_limits(run, TenantLimits::add_preemptor);
    }

    /// Visits the run's tenant and its ancestors, up to the highest that has usage limits.
    fn visit_limits(&mut self, run: &Run, mut visit: impl FnMut(&mut TenantLimits<'a>, &Run)) {
        if self.limits.is_none() {
            return;
        }

        let mut next = self.load(&run.tenant);
        while let (Some(position), Some(limits)) = (next, &mut self.limits)
            && limits[position].applies
        {
            visit(&mut limits[position], run);
            next = self.cached[position].parent;
        }
    }

    pub fn user_starts(&self, position: usize) -> &PlannedStarts {
        self.limits
            .as_ref()
            .map_or(&self.no_starts, |limits| &limits[position].starts)
    }

    /// Returns the milli-GPUs of a tenant's subtree after this plan, excluding runs awaiting preempted runs' GPUs.
    pub fn granted_milli(&self, tenant: &TenantName) -> u64 {
        let nominated = self
            .positions
            .get(tenant)
            .map_or(0, |position| self.cached[*position].nominated_milli);
        self.used_milli(tenant).saturating_sub(nominated)
    }

    /// Computes a tenant's sort key, whether or not the tenant is cached.
    pub fn share_key(&self, tenant: &TenantName, phase: Phase) -> ShareKey {
        let mut scratch = Self::new(self.state, self.dimension);
        let mut next = scratch.load(tenant);
        let mut key = ShareKey::default();
        while let Some(position) = next {
            scratch.cached[position].used_milli =
                self.used_milli(&scratch.cached[position].tenant.name);
            key = key.prepend(scratch.usage_ratio(position, phase));
            next = scratch.parent(position);
        }
        key
    }

    pub fn tenant_count(&self) -> usize {
        self.cached.len()
    }

    pub fn parent(&self, position: usize) -> Option<usize> {
        self.cached[position].parent
    }

    /// Returns a cached tenant's usage relative to its quota or weight (see [`Phase`]), in millionths.
    pub fn usage_ratio(&self, position: usize, phase: Phase) -> u64 {
        self.cached[position].usage_ratio(phase)
    }
}

impl ShareKey {
    /// Prepends the parent tenant's usage ratio to the key.
    pub fn prepend(self, usage_ratio: u64) -> Self {
        let mut key = [0; MAX_TENANT_DEPTH];
        key[0] = usage_ratio.saturating_add(1);
        // Shifting drops the last element, which is unused because the tenant tree's depth is limited.
        key[1..].copy_from_slice(&self.0[..MAX_TENANT_DEPTH - 1]);
        Self(key)
    }
}

impl TenantUsage<'_> {
    fn usage_ratio(&self, phase: Phase) -> u64 {
        let (held, entitlement) = match phase {
            Phase::Guaranteed if self.quota_milli > 0 => (self.used_milli, self.quota_milli),
            Phase::Guaranteed => (
                weighted_usage(self.used_milli, self.recent_milli),
                weight_milli(self.tenant),
            ),
            Phase::Borrowing => (
                borrowing_score(self.used_milli, self.recent_milli, self.quota_milli),
                weight_milli(self.tenant),
            ),
        };
        // Use the slower 128-bit division only on overflow.
        match held.checked_mul(1_000_000) {
            Some(millionths) => millionths / entitlement,
            None => u64::try_from(u128::from(held) * 1_000_000 / u128::from(entitlement))
                .unwrap_or(u64::MAX),
        }
    }
}

fn weighted_usage(now_milli: u64, recent_milli: u64) -> u64 {
    now_milli.saturating_add(recent_milli.saturating_mul(RECENT_USAGE_WEIGHT))
}

fn weight_milli(tenant: &Tenant) -> u64 {
    u64::from(tenant.weight.max(1)) * 1000
}

/// Returns a borrower's fair-share score before it is divided by the weight.
pub fn borrowing_score(used_milli: u64, recent_milli: u64, quota_milli: u64) -> u64 {
    weighted_usage(
        used_milli.saturating_sub(quota_milli),
        recent_milli.saturating_sub(quota_milli),
    )
}
