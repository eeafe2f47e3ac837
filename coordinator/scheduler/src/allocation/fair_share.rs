//! Whose turn it is: tenants by how much they hold, and held of late, beside what is theirs, from the top
//! of the tree down, so that a department with many teams gets no more turns than one with few.
//!
//! The past counts with a half-life, as in the fair share of Kay and Lauder (Communications of the ACM,
//! 1988). A guarantee knows no past: within its quota a tenant goes by what it holds now.

use coordinator_admission::quotas::{
    MAX_TENANT_DEPTH, QuotaDimension, Tenant, Tenants, tenant_and_ancestors,
};
use coordinator_core::state::State;
use platform_spec::TenantName;
use std::collections::BTreeMap;

/// How much more what a tenant held of late counts than what it holds now. The present alone is a matter
/// of whole devices: of four, three tenants of weights 2, 2 and 1 would have 1 each and the last of them
/// more than its part for ever. The past evens that out to within this part of a device.
const RECENT_USAGE_WEIGHT: u64 = 8;

/// What tenants hold in a pool, or of one model in it, with what a plan has proposed so far. Asked several times for every
/// decision, so what it needs of a tenant is read once, when the tenant is first met.
pub struct PlannedUsage<'a> {
    state: &'a State,
    dimension: QuotaDimension<'a>,
    positions: BTreeMap<&'a TenantName, usize>,
    cached: Vec<TenantUsage<'a>>,
}

/// A tenant that a plan has to do with.
struct TenantUsage<'a> {
    tenant: &'a Tenant,
    parent: Option<usize>,
    /// Thousandths held by it and all below it, with what is proposed and awaited.
    used_milli: u64,
    /// Of that, what runs ask for which others were stopped and that have not got it yet.
    nominated_milli: u64,
    /// What it and all below it held of late.
    recent_milli: u64,
    quota_milli: u64,
}

/// How far along its turn a tenant is: the part of its own that it holds and held of late, top of the
/// tree first, in millionths and one more; nothing where its branch has no more levels. Smaller goes first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ShareKey([u64; MAX_TENANT_DEPTH]);

/// What is measured against.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// Guarantees: what is held beside the quota; beside the weight where nobody has one.
    Guaranteed,
    /// What is above them, beside the weight.
    Borrowing,
}

impl<'a> PlannedUsage<'a> {
    pub fn new(state: &'a State, dimension: impl Into<QuotaDimension<'a>>) -> Self {
        Self {
            state,
            dimension: dimension.into(),
            positions: BTreeMap::new(),
            cached: Vec::new(),
        }
    }

    pub fn tenants(&self) -> &'a Tenants {
        self.state.tenants()
    }

    /// The position of a tenant, and of those above it, met now or before. `None`: there is no such.
    pub fn load(&mut self, name: &TenantName) -> Option<usize> {
        let mut missing: Vec<&'a Tenant> = Vec::new();
        let mut parent = None;
        for tenant in tenant_and_ancestors(self.state.tenants(), name) {
            parent = self.positions.get(&tenant.name).copied();
            if parent.is_some() {
                break;
            }
            missing.push(tenant);
        }
        for tenant in missing.into_iter().rev() {
            self.cached.push(TenantUsage {
                tenant,
                parent,
                used_milli: self.state.used_on(&tenant.name, self.dimension),
                nominated_milli: 0,
                recent_milli: self.state.recent_milli(&tenant.name, self.dimension.pool),
                quota_milli: tenant
                    .quota(self.dimension)
                    .map_or(0, |quota| quota.quota_milli),
            });
            parent = Some(self.cached.len() - 1);
            self.positions.insert(&tenant.name, self.cached.len() - 1);
        }
        parent
    }

    /// What a tenant and all below it would hold, with what is awaited.
    pub fn used_milli(&self, tenant: &TenantName) -> u64 {
        match self.positions.get(tenant) {
            Some(position) => self.cached[*position].used_milli,
            None => self.state.used_on(tenant, self.dimension),
        }
    }

    /// Counts a proposal for a tenant and all above it.
    pub fn add(&mut self, tenant: &TenantName, milli: u64) {
        let mut next = self.load(tenant);
        while let Some(position) = next {
            let cached = &mut self.cached[position];
            cached.used_milli = cached.used_milli.saturating_add(milli);
            next = cached.parent;
        }
    }

    /// Counts what is kept for a run until others have left: it has a place in the turns already, and
    /// holds nothing yet.
    pub fn add_nominated(&mut self, tenant: &TenantName, milli: u64) {
        self.add(tenant, milli);
        let mut next = self.load(tenant);
        while let Some(position) = next {
            let cached = &mut self.cached[position];
            cached.nominated_milli = cached.nominated_milli.saturating_add(milli);
            next = cached.parent;
        }
    }

    /// What a tenant and all below it would hold once the proposals are applied.
    pub fn granted_milli(&self, tenant: &TenantName) -> u64 {
        let nominated = self
            .positions
            .get(tenant)
            .map_or(0, |position| self.cached[*position].nominated_milli);
        self.used_milli(tenant).saturating_sub(nominated)
    }

    /// How far along its turn a tenant is, met or not.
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

    /// How many tenants have been met.
    pub fn tenant_count(&self) -> usize {
        self.cached.len()
    }

    /// The position of the tenant above a met one.
    pub fn parent(&self, position: usize) -> Option<usize> {
        self.cached[position].parent
    }

    /// How much of its own a met tenant holds, in millionths.
    pub fn usage_ratio(&self, position: usize, phase: Phase) -> u64 {
        self.cached[position].usage_ratio(phase)
    }
}

impl ShareKey {
    /// The same below a tenant that holds such a part of its own.
    pub fn prepend(self, usage_ratio: u64) -> Self {
        let mut key = [0; MAX_TENANT_DEPTH];
        key[0] = usage_ratio.saturating_add(1);
        // No tree is deeper; what would be below counts no more.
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
                weighted_usage(
                    self.used_milli.saturating_sub(self.quota_milli),
                    self.recent_milli.saturating_sub(self.quota_milli),
                ),
                weight_milli(self.tenant),
            ),
        };
        // Divided as wide as it must be, which is hardly ever more than this.
        match held.checked_mul(1_000_000) {
            Some(millionths) => millionths / entitlement,
            None => u64::try_from(u128::from(held) * 1_000_000 / u128::from(entitlement))
                .unwrap_or(u64::MAX),
        }
    }
}

/// What counts in a turn of what is held now and was held of late.
fn weighted_usage(now_milli: u64, recent_milli: u64) -> u64 {
    now_milli.saturating_add(recent_milli.saturating_mul(RECENT_USAGE_WEIGHT))
}

fn weight_milli(tenant: &Tenant) -> u64 {
    u64::from(tenant.weight.max(1)) * 1000
}
