//! Validates and sets quotas, and counts each tenant's use of them.

use super::commands::QuotaChange;
use crate::state::{ApplyResult, Event, State};
use coordinator_admission::quotas::{
    self, Quota, QuotaDimension, QuotaStatus, tenant_and_ancestors,
};
use coordinator_admission::runs::unknown_pool;
use coordinator_admission::{Rejection, gpus};
use platform_spec::{PoolName, TenantName, WorkloadSpec};
use std::collections::BTreeMap;

pub(super) const MAX_QUOTA_MILLI: u64 = 1_000_000_000;

/// A tenant's current borrowing and lending, in milli-GPUs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QuotaUse {
    /// The tenant's GPU use beyond its guaranteed quota.
    pub borrowed_milli: u64,
    /// The part of this tenant's quota that other tenants are borrowing.
    pub lent_milli: u64,
}

impl State {
    pub(super) fn set_quota(&mut self, change: &QuotaChange) -> ApplyResult {
        self.check_quota_change(change)?;
        let entry = change.gpu_milli.map(|quota_milli| Quota {
            quota_milli,
            limit_milli: change.limit_milli,
            lend_milli: change.lend_milli,
        });
        self.store_quota(&change.tenant, change.dimension(), entry);
        Ok(vec![Event::SettingsChanged])
    }

    /// Validates a quota change. Also used for dry runs.
    pub fn check_quota_change(&self, change: &QuotaChange) -> Result<(), Rejection> {
        let (tenant, pool, dimension) = (&change.tenant, &change.pool, change.dimension());
        self.admission_context(tenant)?;
        if !self.pools.contains_key(pool) {
            return Err(unknown_pool(pool.as_str(), &self.pools));
        }
        let Some(quota) = change.gpu_milli else {
            return match (change.limit_milli, change.lend_milli) {
                (None, None) => Ok(()),
                _ => Err(
                    Rejection::invalid("cannot set a limit or a lending cap without a quota")
                        .hint("also set the quota, for example: --gpus 0 --limit 8"),
                ),
            };
        };
        for (what, milli) in [
            ("quota", Some(quota)),
            ("limit", change.limit_milli),
            ("lending cap", change.lend_milli),
        ] {
            if let Some(milli) = milli
                && milli > MAX_QUOTA_MILLI
            {
                return Err(Rejection::invalid(format!(
                    "a {what} of {} GPUs is out of range",
                    gpus(milli)
                ))
                .allowed(format!("0 to {} GPUs", gpus(MAX_QUOTA_MILLI))));
            }
        }
        if let Some(limit) = change.limit_milli
            && limit < quota
        {
            return Err(Rejection::invalid(format!(
                "a limit of {} GPUs is below the quota of {}",
                gpus(limit),
                gpus(quota)
            ))
            .allowed(format!("{} GPUs or more", gpus(quota))));
        }
        if let Some(lend) = change.lend_milli
            && lend > quota
        {
            return Err(Rejection::invalid(format!(
                "a lending cap of {} GPUs is more than the quota of {}",
                gpus(lend),
                gpus(quota)
            ))
            .allowed(format!("0 to {} GPUs", gpus(quota))));
        }
        self.check_model(pool, dimension.model)?;
        self.check_covers_descendants(tenant, dimension, quota)?;
        self.check_models_within(tenant, dimension, quota)?;
        let parent = self
            .tenants
            .get(tenant)
            .and_then(|known| known.parent.as_ref());
        self.check_fits_parent(tenant, parent, dimension, quota)
    }

    fn check_covers_descendants(
        &self,
        tenant: &TenantName,
        dimension: QuotaDimension<'_>,
        quota_milli: u64,
    ) -> Result<(), Rejection> {
        let below = self.guaranteed_below(Some(tenant), dimension, None);
        if below > quota_milli {
            return Err(Rejection::refused(format!(
                "a quota of {} GPUs for {tenant} is less than the {} guaranteed to its sub-tenants {dimension}",
                gpus(quota_milli),
                gpus(below)
            ))
            .allowed(format!("{} GPUs or more", gpus(below)))
            .hint("lower their quotas first; see them with: platform quotas list"));
        }
        Ok(())
    }

    /// Checks that a tenant's and its siblings' quotas fit the nearest ancestor's quota, or else the pool's GPU count.
    pub(crate) fn check_fits_parent(
        &self,
        tenant: &TenantName,
        parent: Option<&TenantName>,
        dimension: QuotaDimension<'_>,
        quota_milli: u64,
    ) -> Result<(), Rejection> {
        if let Some((above, entry)) =
            parent.and_then(|parent| quotas::nearest_quota(&self.tenants, parent, dimension))
        {
            return self.check_sibling_sum(
                &above.name,
                dimension,
                entry.quota_milli,
                tenant,
                quota_milli,
            );
        }
        let capacity = self.capacity_on(dimension);
        // Skip the capacity check for an empty pool, so that quotas can be set before any node joins.
        if capacity == 0 {
            return Ok(());
        }
        let others = self.guaranteed_below(None, dimension, Some(tenant));
        if others.saturating_add(quota_milli) > capacity {
            return Err(Rejection::refused(format!(
                "a quota of {} GPUs for {tenant} is more than {} can guarantee: it has {}, and {} are guaranteed to others",
                gpus(quota_milli),
                describe_dimension(dimension),
                gpus(capacity),
                gpus(others)
            ))
            .allowed(format!("0 to {} GPUs", gpus(capacity.saturating_sub(others))))
            .hint("a tenant can borrow idle GPUs beyond its quota, up to --limit"));
        }
        Ok(())
    }

    fn check_sibling_sum(
        &self,
        above: &TenantName,
        dimension: QuotaDimension<'_>,
        capacity_milli: u64,
        tenant: &TenantName,
        quota_milli: u64,
    ) -> Result<(), Rejection> {
        let others = self.guaranteed_below(Some(above), dimension, Some(tenant));
        if others.saturating_add(quota_milli) <= capacity_milli {
            return Ok(());
        }
        Err(Rejection::refused(format!(
            "a quota of {} GPUs for {tenant} does not fit into the {} GPUs of {above} {dimension}, of which \
             {} are guaranteed to others",
            gpus(quota_milli),
            gpus(capacity_milli),
            gpus(others)
        ))
        .allowed(format!("0 to {} GPUs", gpus(capacity_milli.saturating_sub(others))))
        .hint(format!("raise the quota of {above} first")))
    }

    /// Sums the topmost quotas below tenant `above` (or in the whole tenant tree), skipping the subtree of `without`.
    pub(crate) fn guaranteed_below(
        &self,
        above: Option<&TenantName>,
        dimension: QuotaDimension<'_>,
        without: Option<&TenantName>,
    ) -> u64 {
        self.tenants
            .values()
            .filter(|tenant| Some(&tenant.name) != above)
            .filter_map(|tenant| {
                let quota = tenant.quota(dimension)?.quota_milli;
                let mut up = tenant_and_ancestors(&self.tenants, &tenant.name)
                    .take_while(|up| Some(&up.name) != above);
                let nearest = up.by_ref().skip(1).all(|up| up.quota(dimension).is_none());
                let in_branch = above.is_none_or(|above| {
                    tenant_and_ancestors(&self.tenants, &tenant.name).any(|up| up.name == *above)
                });
                let is_excluded = without.is_some_and(|without| {
                    tenant_and_ancestors(&self.tenants, &tenant.name).any(|up| up.name == *without)
                });
                (nearest && in_branch && !is_excluded).then_some(quota)
            })
            .sum()
    }

    /// Checks that the pool has this exact device model. A pool without devices accepts any valid name.
    fn check_model(&self, pool: &PoolName, model: Option<&str>) -> Result<(), Rejection> {
        let Some(model) = model else {
            return Ok(());
        };
        let known = self.models_of(pool);
        if known.is_empty() && is_model_name(model) || known.contains(model) {
            return Ok(());
        }
        let known: Vec<&str> = known.into_iter().collect();
        Err(
            Rejection::refused(format!("pool {pool} has no devices of model {model:?}"))
                .allowed(if known.is_empty() {
                    "1 to 128 letters, digits, spaces, and any of - _ . / ( )".to_owned()
                } else {
                    known.join(", ")
                })
                .hint("use the full device model name; see the models with: platform nodes list"),
        )
    }

    /// Checks that a tenant's quotas per GPU model fit its pool-wide quota. In a pool with pool-wide quotas, the tenant
    /// or an ancestor must have such a quota, or GPUs guaranteed per model would count as borrowed.
    fn check_models_within(
        &self,
        tenant: &TenantName,
        dimension: QuotaDimension<'_>,
        quota_milli: u64,
    ) -> Result<(), Rejection> {
        let pool = dimension.pool;
        let Some(known) = self.tenants.get(tenant) else {
            return Ok(());
        };
        let per_model_milli = known.models_quota_milli(pool, dimension.model);
        let (pool_milli, per_model_milli, hint) = match (dimension.model, known.quotas.get(pool)) {
            (None, _) => (
                Some(quota_milli),
                per_model_milli,
                format!(
                    "lower the per-model quotas first; see them with: platform quotas show {tenant}"
                ),
            ),
            (Some(_), entry) => (
                entry.map(|entry| entry.quota_milli),
                per_model_milli.saturating_add(quota_milli),
                format!(
                    "raise the pool-wide quota first: platform quotas set {tenant} --pool {pool} --gpus N"
                ),
            ),
        };
        if let Some(pool_milli) = pool_milli.filter(|pool_milli| per_model_milli > *pool_milli) {
            return Err(Rejection::refused(format!(
                "per-model quotas of {} GPUs exceed the {} guaranteed to {tenant} in pool {pool}",
                gpus(per_model_milli),
                gpus(pool_milli)
            ))
            .hint(hint));
        }
        let is_covered = dimension.model.is_none()
            || quota_milli == 0
            || !self.tenants.has_quotas(pool)
            || quotas::nearest_quota(&self.tenants, tenant, pool).is_some();
        if is_covered {
            return Ok(());
        }
        Err(Rejection::refused(format!(
            "pool {pool} uses pool-wide quotas, but {tenant} and its ancestors have none, so its {} quota \
             would count as borrowed",
            dimension.model.unwrap_or_default()
        ))
        .hint(format!(
            "set a pool-wide quota first: platform quotas set {tenant} --pool {pool} --gpus N"
        )))
    }

    /// Returns the milli-GPUs that a tenant and its descendants use in a pool.
    pub fn used_milli(&self, tenant: &TenantName, pool: &PoolName) -> u64 {
        self.derived
            .used_milli
            .get(tenant)
            .and_then(|pools| pools.get(pool))
            .copied()
            .unwrap_or(0)
    }

    pub fn quota_use<'m>(
        &self,
        tenant: &TenantName,
        dimension: impl Into<QuotaDimension<'m>>,
    ) -> QuotaUse {
        let dimension = dimension.into();
        let idle_quota = |tenant: &TenantName| {
            quotas::quota_of(&self.tenants, tenant, dimension).map_or(0, |entry| {
                entry
                    .quota_milli
                    .saturating_sub(self.used_on(tenant, dimension))
            })
        };
        let borrowed_milli = match quotas::quota_of(&self.tenants, tenant, dimension) {
            Some(entry) => self
                .used_on(tenant, dimension)
                .saturating_sub(entry.quota_milli),
            None => match quotas::nearest_quota(&self.tenants, tenant, dimension) {
                // The tenant shares its ancestor's quota, so it is borrowing whenever that ancestor is.
                Some((above, entry)) => self
                    .used_on(&above.name, dimension)
                    .saturating_sub(entry.quota_milli)
                    .min(self.used_on(tenant, dimension)),
                None if quotas::has_quotas(&self.tenants, dimension) => {
                    self.used_on(tenant, dimension)
                }
                None => 0,
            },
        };
        // If there is more unused quota than idle GPUs, the difference is lent out. No record says who lent it, so
        // attribute it to the tenants proportionally.
        let lendable: u64 = self
            .tenants
            .values()
            .filter(|other| {
                tenant_and_ancestors(&self.tenants, &other.name)
                    .skip(1)
                    .all(|above| above.quota(dimension).is_none())
            })
            .map(|other| idle_quota(&other.name))
            .sum();
        let lent = lendable.saturating_sub(self.idle_on(dimension));
        let own = u128::from(idle_quota(tenant));
        let part = (own * u128::from(lent))
            .checked_div(u128::from(lendable))
            .unwrap_or(0);
        QuotaUse {
            borrowed_milli,
            lent_milli: u64::try_from(part).unwrap_or(u64::MAX),
        }
    }

    /// Returns the part of [`Self::used_milli`] held by stopping runs.
    pub fn stopping_milli(&self, tenant: &TenantName, pool: &PoolName) -> u64 {
        self.derived
            .stopping_milli
            .get(tenant)
            .and_then(|pools| pools.get(pool))
            .copied()
            .unwrap_or(0)
    }

    /// Adds or subtracts usage for a tenant and its ancestors.
    pub(crate) fn count_use(
        &mut self,
        tenant: &TenantName,
        pool: &PoolName,
        milli: u64,
        is_added: bool,
    ) {
        let above = self.tenant_with_ancestors(tenant);
        adjust_counts(&mut self.derived.used_milli, &above, pool, milli, is_added);
    }

    pub(crate) fn count_stopping(
        &mut self,
        tenant: &TenantName,
        pool: &PoolName,
        milli: u64,
        is_added: bool,
    ) {
        let above = self.tenant_with_ancestors(tenant);
        adjust_counts(
            &mut self.derived.stopping_milli,
            &above,
            pool,
            milli,
            is_added,
        );
    }

    pub(super) fn tenant_with_ancestors(&self, tenant: &TenantName) -> Vec<TenantName> {
        // Always include the tenant itself. It must exist, because a tenant with allocations is never removed.
        std::iter::once(tenant.clone())
            .chain(
                tenant_and_ancestors(&self.tenants, tenant)
                    .skip(1)
                    .map(|above| above.name.clone()),
            )
            .collect()
    }

    /// Checks a request against the pool-wide quotas, and returns the borrowed milli-GPUs.
    pub(crate) fn check_quota(
        &self,
        tenant: &TenantName,
        pool: &PoolName,
        spec: &WorkloadSpec,
        requested_milli: u64,
    ) -> Result<u64, String> {
        self.check_quota_dimension(tenant, pool.into(), spec, requested_milli)
    }

    /// Like [`Self::check_quota`], for either a whole pool or one GPU model in it.
    pub(super) fn check_quota_dimension(
        &self,
        tenant: &TenantName,
        dimension: QuotaDimension<'_>,
        spec: &WorkloadSpec,
        requested_milli: u64,
    ) -> Result<u64, String> {
        let suffix = model_suffix(dimension);
        let used = |name: &TenantName| self.used_on(name, dimension);
        match self.quota_status(tenant, spec, dimension, used) {
            QuotaStatus::Guaranteed => Ok(0),
            QuotaStatus::OverLimit {
                tenant,
                used_milli,
                limit_milli,
            } => Err(format!(
                "tenant {tenant} holds {} of its limit of {} GPUs{suffix}",
                gpus(used_milli),
                gpus(limit_milli)
            )),
            QuotaStatus::Borrows { .. } if !self.may_exceed_quota(tenant, spec, dimension) => Err(
                format!("the run would borrow GPUs{suffix}, but is not preemptible"),
            ),
            QuotaStatus::Borrows { milli, .. } => {
                // Next to production, it is the tenant's preemptible runs that borrow.
                let milli = if spec.preemptible { milli } else { 0 };
                let reserved = quotas::withheld_milli(&self.tenants, dimension, tenant, used);
                if reserved == 0 {
                    return Ok(milli);
                }
                let idle = self.idle_on(dimension);
                if requested_milli.saturating_add(reserved) > idle {
                    return Err(format!(
                        "{} GPUs{suffix} of the {} idle ones are reserved by their owners",
                        gpus(reserved.min(idle)),
                        gpus(idle)
                    ));
                }
                Ok(milli)
            }
        }
    }
}

/// Returns a suffix such as ` of A100-80G`, or an empty string.
fn model_suffix(dimension: QuotaDimension<'_>) -> String {
    dimension
        .model
        .map_or_else(String::new, |model| format!(" of {model}"))
}

/// Formats what a quota applies to: `pool default` or `A100-80G in pool default`.
fn describe_dimension(dimension: QuotaDimension<'_>) -> String {
    match dimension.model {
        Some(model) => format!("{model} in pool {}", dimension.pool),
        None => format!("pool {}", dimension.pool),
    }
}

/// Whether `text` is a plausible device model name.
fn is_model_name(text: &str) -> bool {
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || " -_./()".contains(letter);
    !text.trim().is_empty()
        && text.trim() == text
        && text.len() <= 128
        && text.chars().all(is_allowed)
}

fn adjust_counts(
    counts: &mut BTreeMap<TenantName, BTreeMap<PoolName, u64>>,
    tenants: &[TenantName],
    pool: &PoolName,
    milli: u64,
    is_added: bool,
) {
    if milli == 0 {
        return;
    }
    for tenant in tenants {
        let pools = counts.entry(tenant.clone()).or_default();
        let counted = pools.entry(pool.clone()).or_default();
        *counted = if is_added {
            counted.saturating_add(milli)
        } else {
            counted.saturating_sub(milli)
        };
        if *counted == 0 {
            pools.remove(pool);
        }
        if pools.is_empty() {
            counts.remove(tenant);
        }
    }
}
