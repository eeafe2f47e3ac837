//! An independent implementation of the quota tree: guarantees, limits, lending and reclaiming.

use coordinator_admission::quotas::{Quota, Tenant};
use platform_spec::{PoolName, TenantName};
use std::collections::BTreeMap;

/// Returns the milli-GPUs used by a tenant and its descendants.
pub type UsageFn<'u> = &'u dyn Fn(&TenantName) -> u64;

/// The tenant hierarchy with its quotas in one pool.
#[derive(Clone, Copy)]
pub struct QuotaTree<'a> {
    tenants: &'a BTreeMap<TenantName, Tenant>,
    pool: &'a PoolName,
    /// The GPU model whose quotas apply, or `None` for the pool totals.
    model: Option<&'a str>,
}

/// Whether granting a request would leave a tenant within its guaranteed quota, borrowing, or over a GPU limit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum QuotaStatus {
    Guaranteed,
    /// The tenant would exceed its guaranteed quota by this many milli-GPUs.
    Borrows(u64),
    OverLimit {
        tenant: TenantName,
        used_milli: u64,
        limit_milli: u64,
    },
}

impl<'a> QuotaTree<'a> {
    pub fn new(
        tenants: &'a BTreeMap<TenantName, Tenant>,
        pool: &'a PoolName,
        model: Option<&'a str>,
    ) -> Self {
        Self {
            tenants,
            pool,
            model,
        }
    }

    /// Returns the tenant and its ancestors, nearest first.
    pub fn path(&self, tenant: &TenantName) -> Vec<&'a TenantName> {
        let mut path: Vec<&TenantName> = Vec::new();
        let mut next = self.tenants.get(tenant);
        while let Some(tenant) = next {
            if path.contains(&&tenant.name) {
                break;
            }
            path.push(&tenant.name);
            next = tenant
                .parent
                .as_ref()
                .and_then(|parent| self.tenants.get(parent));
        }
        path
    }

    /// Whether `tenant` is `above` or one of its descendants.
    pub fn is_below(&self, tenant: &TenantName, above: &TenantName) -> bool {
        tenant == above || self.path(tenant).contains(&above)
    }

    fn entry(&self, tenant: &TenantName) -> Option<&'a Quota> {
        let tenant = self.tenants.get(tenant)?;
        match self.model {
            None => tenant.quotas.get(self.pool),
            Some(model) => tenant.model_quotas.get(self.pool)?.get(model),
        }
    }

    pub fn has_entries(&self) -> bool {
        self.tenants
            .keys()
            .any(|tenant| self.entry(tenant).is_some())
    }

    fn nearest_entry(&self, path: &[&'a TenantName]) -> Option<(&'a TenantName, &'a Quota)> {
        path.iter()
            .find_map(|name| Some((*name, self.entry(name)?)))
    }

    /// Returns the part of a quota that is not assigned to descendants, and the usage charged to that part.
    fn unassigned_quota(&self, owner: &TenantName, entry: &Quota, used: UsageFn<'_>) -> (u64, u64) {
        let (mut left, mut held) = (entry.quota_milli, used(owner));
        for below in self.tenants.keys().filter(|name| *name != owner) {
            let Some(lower) = self.entry(below) else {
                continue;
            };
            let above = &self.path(below)[1..];
            if self
                .nearest_entry(above)
                .is_some_and(|(nearest, _)| nearest == owner)
            {
                left = left.saturating_sub(lower.quota_milli);
                held = held.saturating_sub(used(below));
            }
        }
        (left, held)
    }

    /// Returns the tenant's quota status if the request were granted.
    pub fn status_after(
        &self,
        tenant: &TenantName,
        requested_milli: u64,
        used: UsageFn<'_>,
    ) -> QuotaStatus {
        if requested_milli == 0 || !self.has_entries() {
            return QuotaStatus::Guaranteed;
        }
        let path = self.path(tenant);
        for above in &path {
            let limit = self.entry(above).and_then(|entry| entry.limit_milli);
            if let Some(limit_milli) = limit
                && used(above) + requested_milli > limit_milli
            {
                return QuotaStatus::OverLimit {
                    tenant: (*above).clone(),
                    used_milli: used(above),
                    limit_milli,
                };
            }
        }
        let Some((owner, entry)) = self.nearest_entry(&path) else {
            return QuotaStatus::Borrows(requested_milli);
        };
        let above_quota = (used(owner) + requested_milli).saturating_sub(entry.quota_milli);
        let (left, held) = self.unassigned_quota(owner, entry, used);
        let above_unassigned = (held + requested_milli).saturating_sub(left);
        match above_quota.max(above_unassigned).min(requested_milli) {
            0 => QuotaStatus::Guaranteed,
            milli => QuotaStatus::Borrows(milli),
        }
    }

    /// Returns the idle quota, in milli-GPUs, that `tenant` cannot borrow because its owners limit how much they lend.
    pub fn unlendable_milli(&self, tenant: &TenantName, used: UsageFn<'_>) -> u64 {
        let own = self.path(tenant);
        self.tenants
            .values()
            .filter(|top| top.parent.is_none())
            .map(|top| self.unlendable_in(top, &own, used))
            .sum()
    }

    fn unlendable_in(&self, branch: &Tenant, own: &[&TenantName], used: UsageFn<'_>) -> u64 {
        let below: u64 = self
            .tenants
            .values()
            .filter(|child| child.parent.as_ref() == Some(&branch.name))
            .map(|child| self.unlendable_in(child, own, used))
            .sum();
        if own.contains(&&branch.name) {
            return below;
        }
        let unlendable = match self.entry(&branch.name) {
            Some(entry) => match entry.lend_milli {
                Some(lend) => entry
                    .quota_milli
                    .saturating_sub(lend)
                    .saturating_sub(used(&branch.name)),
                None => 0,
            },
            None => 0,
        };
        unlendable.max(below)
    }

    /// Whether `owner` stays within this tree's guarantees when it reclaims under a different quota (pool-wide or per
    /// GPU model). Checks `owner` and its ancestors, up to but excluding its common ancestor with `borrower`. If only
    /// the borrower's branch of the tenant tree has quotas, checks the common ancestor's unassigned quota instead.
    pub fn stays_within_guarantee(
        &self,
        owner: &TenantName,
        requested_milli: u64,
        borrower: &TenantName,
        with_preemptors: UsageFn<'_>,
    ) -> bool {
        let (up, down) = (self.path(owner), self.path(borrower));
        let mut own = up.iter().filter(|name| !down.contains(name));
        let has_entry = |name: &&&TenantName| self.entry(name).is_some();
        if own.clone().any(|name| has_entry(&name)) {
            return own.all(|name| {
                self.entry(name).is_none_or(|entry| {
                    with_preemptors(name) + requested_milli <= entry.quota_milli
                })
            });
        }
        let mut others = down.iter().filter(|name| !up.contains(name));
        if !others.any(|name| has_entry(&name)) {
            return true;
        }
        let shared: Vec<&TenantName> = up
            .iter()
            .filter(|name| down.contains(name))
            .copied()
            .collect();
        self.nearest_entry(&shared).is_some_and(|(at, entry)| {
            let (left, held) = self.unassigned_quota(at, entry, with_preemptors);
            held + requested_milli <= left
        })
    }

    /// Whether tenant `taker` may preempt a run of `borrower` for weighted fair sharing. All GPUs of that run must be
    /// borrowed. Unless `goes_first` is set, the two subtrees below the tenants' common ancestor are also compared: the
    /// taker's must not end up borrowing more per unit of weight.
    pub fn is_fair_share(
        &self,
        (taker, requested_milli): (&TenantName, u64),
        (borrower, victim_milli): (&TenantName, u64),
        with_preemptors: UsageFn<'_>,
        staying: UsageFn<'_>,
        goes_first: bool,
    ) -> bool {
        let (up, down) = (self.path(taker), self.path(borrower));
        let taker_side: Vec<_> = up.iter().filter(|name| !down.contains(name)).collect();
        let borrower_side: Vec<_> = down.iter().filter(|name| !up.contains(name)).collect();
        let (Some(taking), Some(giving)) = (taker_side.last(), borrower_side.last()) else {
            return false;
        };
        let mut with_entry = borrower_side
            .iter()
            .filter(|name| self.entry(name).is_some());
        let all_borrowed = match self.nearest_entry(&down) {
            _ if !self.has_entries() => false,
            None => true,
            Some((at, entry)) if !borrower_side.contains(&&at) => {
                let (left, held) = self.unassigned_quota(at, entry, staying);
                held >= left + victim_milli
            }
            Some(_) => with_entry.all(|name| {
                let quota = self.entry(name).map_or(0, |entry| entry.quota_milli);
                staying(name) >= quota + victim_milli
            }),
        };
        let above = |name: &TenantName, held: u64| {
            u128::from(held.saturating_sub(self.guaranteed_milli(name)))
        };
        let weight = |name: &TenantName| u128::from(self.tenants[name].weight);
        let taker_excess = above(taking, with_preemptors(taking) + requested_milli);
        let victim_excess = above(giving, staying(giving).saturating_sub(victim_milli));
        all_borrowed
            && (goes_first || taker_excess * weight(giving) <= victim_excess * weight(taking))
    }

    /// Returns the milli-GPUs guaranteed to a tenant: its own quota or, if it has none, the sum over its children.
    fn guaranteed_milli(&self, name: &TenantName) -> u64 {
        if let Some(entry) = self.entry(name) {
            return entry.quota_milli;
        }
        self.tenants
            .values()
            .filter(|tenant| tenant.parent.as_ref() == Some(name))
            .map(|tenant| self.guaranteed_milli(&tenant.name))
            .sum()
    }

    /// Returns why `owner` may not reclaim quota from `borrower`, or `None` if it may. The owner's usage includes
    /// pending preemptors, and the borrower's excludes stopping runs.
    pub fn reclaim_error(
        &self,
        owner: &TenantName,
        requested_milli: u64,
        borrower: &TenantName,
        with_preemptors: UsageFn<'_>,
        staying: UsageFn<'_>,
    ) -> Option<String> {
        let (up, down) = (self.path(owner), self.path(borrower));
        let owner_side = up.iter().filter(|name| !down.contains(name));
        let borrower_side = down.iter().filter(|name| !up.contains(name));
        let mut has_quota = false;
        for name in owner_side {
            let Some(entry) = self.entry(name) else {
                continue;
            };
            has_quota = true;
            let usage_after = with_preemptors(name) + requested_milli;
            if usage_after > entry.quota_milli {
                return Some(format!(
                    "{name} would use {usage_after} milli-GPUs, above its quota of {}",
                    entry.quota_milli
                ));
            }
        }
        if !has_quota {
            return Some(format!(
                "{owner} has no guarantee that is not shared with {borrower}"
            ));
        }
        let mut has_entry = false;
        for name in borrower_side {
            let Some(entry) = self.entry(name) else {
                continue;
            };
            has_entry = true;
            if staying(name) <= entry.quota_milli {
                return Some(format!(
                    "{name} uses {} milli-GPUs, within its quota of {}",
                    staying(name),
                    entry.quota_milli
                ));
            }
        }
        if has_entry {
            return None;
        }
        let common_ancestor = down.iter().position(|name| up.contains(name))?;
        let (at, entry) = self.nearest_entry(&down[common_ancestor..])?;
        let (left, held) = self.unassigned_quota(at, entry, staying);
        (held <= left).then(|| {
            format!("tenants without a quota under {at} use only {held} of {left} milli-GPUs")
        })
    }
}
