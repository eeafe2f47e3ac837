//! Rules for borrowing and reclaiming quota in the tenant tree. Run ordering is left to the scheduler.
//!
//! A quota is guaranteed to a tenant and its descendants. A tenant that needs more borrows, first from its nearest
//! ancestor's quota. The functions take usage as a closure, so that the scheduler can include runs it plans to start.

use super::dimension::QuotaDimension;
use super::tenant::{Quota, Tenant, tenant_and_ancestors};
use super::tree::TenantTree;
use platform_spec::TenantName;
use std::collections::BTreeMap;

pub type Tenants = TenantTree;

/// Whether more GPUs would leave a tenant within its quota, make it borrow, or exceed a hard GPU limit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum QuotaStatus {
    /// Within the guaranteed quota, or the pool has no quotas.
    Guaranteed,
    /// Above the tenant's guaranteed quota.
    Borrows {
        milli: u64,
        /// Nearest ancestor whose quota covers the allocation. `None` means borrowing from the entire pool.
        within: Option<TenantName>,
    },
    OverLimit {
        /// The tenant whose hard GPU limit would be exceeded: the requester or one of its ancestors.
        tenant: TenantName,
        /// GPUs in use by `tenant` and its descendants, in thousandths of a GPU.
        used_milli: u64,
        limit_milli: u64,
    },
}

/// Returns the quota set on the tenant itself for a pool or GPU model, ignoring its ancestors.
pub fn quota_of<'a, 'm>(
    tenants: &'a Tenants,
    tenant: &TenantName,
    dimension: impl Into<QuotaDimension<'m>>,
) -> Option<&'a Quota> {
    tenants.get(tenant)?.quota(dimension.into())
}

/// Returns whether any tenant has a quota for this pool or GPU model. Without quotas, usage is unrestricted.
pub fn has_quotas<'m>(tenants: &Tenants, dimension: impl Into<QuotaDimension<'m>>) -> bool {
    tenants.has_quotas(dimension)
}

/// Returns the first quota found by walking up the tree from `tenant` itself, together with the quota's owner.
pub fn nearest_quota<'a, 'm>(
    tenants: &'a Tenants,
    tenant: &TenantName,
    dimension: impl Into<QuotaDimension<'m>>,
) -> Option<(&'a Tenant, &'a Quota)> {
    let dimension = dimension.into();
    tenant_and_ancestors(tenants, tenant).find_map(|above| Some((above, above.quota(dimension)?)))
}

/// Returns `(total, used)`, in thousandths of a GPU, for the part of `owner`'s quota that is not assigned to its
/// descendants. That part is shared by `owner` and the descendants that have no quota.
fn unassigned_quota(
    tenants: &Tenants,
    dimension: QuotaDimension<'_>,
    owner: &TenantName,
    entry: &Quota,
    used_milli: &impl Fn(&TenantName) -> u64,
) -> (u64, u64) {
    let (mut guaranteed_below, mut used_below) = (0_u64, 0_u64);
    // Walk the owner's subtree, which is usually empty. The walk ends because the tenant tree cannot contain cycles.
    let mut branches: Vec<&Tenant> = tenants.children(Some(owner)).collect();
    while let Some(child) = branches.pop() {
        match child.quota(dimension) {
            Some(lower) => {
                guaranteed_below = guaranteed_below.saturating_add(lower.quota_milli);
                used_below = used_below.saturating_add(used_milli(&child.name));
            }
            None => branches.extend(tenants.children(Some(&child.name))),
        }
    }
    (
        entry.quota_milli.saturating_sub(guaranteed_below),
        used_milli(owner).saturating_sub(used_below),
    )
}

/// Returns the quota status that the tenant would have with another `requested_milli` thousandths of a GPU.
pub fn quota_status<'m>(
    tenants: &Tenants,
    dimension: impl Into<QuotaDimension<'m>>,
    tenant: &TenantName,
    requested_milli: u64,
    used_milli: impl Fn(&TenantName) -> u64,
) -> QuotaStatus {
    let dimension = dimension.into();
    let mut borrowed: Option<u64> = None;
    let mut within: Option<TenantName> = None;
    for ancestor in tenant_and_ancestors(tenants, tenant) {
        let Some(entry) = ancestor.quota(dimension) else {
            continue;
        };
        let used = used_milli(&ancestor.name);
        let used_after = used.saturating_add(requested_milli);
        if let Some(limit_milli) = entry.limit_milli
            && used_after > limit_milli
            && requested_milli > 0
        {
            return QuotaStatus::OverLimit {
                tenant: ancestor.name.clone(),
                used_milli: used,
                limit_milli,
            };
        }
        let over = used_after
            .saturating_sub(entry.quota_milli)
            .min(requested_milli);
        let own = borrowed.is_none();
        let milli = *borrowed.get_or_insert_with(|| {
            let (rest, used_of_rest) =
                unassigned_quota(tenants, dimension, &ancestor.name, entry, &used_milli);
            used_of_rest
                .saturating_add(requested_milli)
                .saturating_sub(rest)
                .min(requested_milli)
                .max(over)
        });
        // A tenant can also borrow within its nearest quota, by using idle GPUs assigned to descendant tenants.
        let covers = over == 0 && (!own || milli > 0);
        if milli > 0 && covers && within.is_none() {
            within = Some(ancestor.name.clone());
        }
    }
    match borrowed {
        Some(0) => QuotaStatus::Guaranteed,
        Some(milli) => QuotaStatus::Borrows { milli, within },
        None if requested_milli == 0 || !has_quotas(tenants, dimension) => QuotaStatus::Guaranteed,
        None => QuotaStatus::Borrows {
            milli: requested_milli,
            within: None,
        },
    }
}

/// Returns the idle quota that `tenant` cannot borrow due to other tenants' lending limits (except its ancestors').
pub fn withheld_milli<'m>(
    tenants: &Tenants,
    dimension: impl Into<QuotaDimension<'m>>,
    tenant: &TenantName,
    used_milli: impl Fn(&TenantName) -> u64,
) -> u64 {
    let dimension = dimension.into();
    if !tenants.has_lend_limits(dimension) {
        return 0;
    }
    let above: Vec<&TenantName> = tenant_and_ancestors(tenants, tenant)
        .map(|above| &above.name)
        .collect();
    reserved_below(tenants, None, dimension, &above, &used_milli)
}

/// Sums the idle quota that lending limits reserve in the subtrees under `parent`. To avoid counting twice, each
/// subtree contributes the larger of its root's reservation and the sum of its children's reservations.
fn reserved_below(
    tenants: &Tenants,
    parent: Option<&TenantName>,
    dimension: QuotaDimension<'_>,
    above: &[&TenantName],
    used_milli: &impl Fn(&TenantName) -> u64,
) -> u64 {
    tenants
        .children(parent)
        .map(|branch| {
            let inner = reserved_below(tenants, Some(&branch.name), dimension, above, used_milli);
            if above.contains(&&branch.name) {
                return inner;
            }
            let own = branch
                .quota(dimension)
                .map_or(0, |entry| entry.reserved_milli(used_milli(&branch.name)));
            own.max(inner)
        })
        .sum()
}

/// Returns whether `owner` may reclaim `requested_milli` from `borrower`.
///
/// Consider each tenant's path up the tenant tree, below their lowest common ancestor. Every quota on the owner's path
/// must cover the request, and every quota on the borrower's path must be exceeded. If the borrower's path has no
/// quota, the ancestor's unassigned quota must be exceeded instead. `demand_milli` gives a tenant's usage plus its
/// pending preemption requests, and `retained_milli` gives its usage minus what it is releasing.
pub fn may_reclaim<'m>(
    tenants: &Tenants,
    dimension: impl Into<QuotaDimension<'m>>,
    owner: &TenantName,
    requested_milli: u64,
    borrower: &TenantName,
    demand_milli: impl Fn(&TenantName) -> u64,
    retained_milli: impl Fn(&TenantName) -> u64,
) -> bool {
    let dimension = dimension.into();
    let borrower_path: Vec<&TenantName> = tenant_and_ancestors(tenants, borrower)
        .map(|tenant| &tenant.name)
        .collect();
    let owner_path: Vec<&TenantName> = tenant_and_ancestors(tenants, owner)
        .map(|tenant| &tenant.name)
        .collect();
    let owned = branch_quotas(tenants, dimension, &owner_path, &borrower_path);
    let borrowed = branch_quotas(tenants, dimension, &borrower_path, &owner_path);
    let common_quota = borrower_path
        .iter()
        .find(|name| owner_path.contains(name))
        .and_then(|name| nearest_quota(tenants, name, dimension));
    let is_above_rest = || {
        common_quota.is_none_or(|(at, entry)| {
            let (rest, used_of_rest) =
                unassigned_quota(tenants, dimension, &at.name, entry, &retained_milli);
            used_of_rest > rest
        })
    };
    !owned.is_empty()
        && owned
            .iter()
            .all(|(name, quota)| demand_milli(name).saturating_add(requested_milli) <= *quota)
        && borrowed
            .iter()
            .all(|(name, quota)| retained_milli(name) > *quota)
        && (!borrowed.is_empty() || is_above_rest())
}

/// Capacity that a borrowing run may preempt from another tenant, in thousandths of a GPU. `None` forbids preemption.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Surplus {
    /// The smallest amount by which the other tenant exceeds a quota on its branch of the tenant tree.
    pub borrowed_milli: Option<u64>,
    /// Portion of `borrowed_milli` that exceeds the other tenant's fair share.
    pub above_share_milli: Option<u64>,
}

/// Returns how much of `borrower`'s usage may be preempted for a run that would borrow `requested_milli`.
///
/// Compares the two tenants' subtrees just below their lowest common ancestor in the tenant tree. After the preemption,
/// the preemptor's subtree must not borrow more per unit of weight than the victim's. This prevents preemption cycles,
/// and is the `LessThanOrEqualToFinalShare` rule of Kueue's fair sharing.
pub fn surplus<'m>(
    tenants: &Tenants,
    dimension: impl Into<QuotaDimension<'m>>,
    (preemptor, requested_milli): (&TenantName, u64),
    borrower: &TenantName,
    demand_milli: impl Fn(&TenantName) -> u64,
    retained_milli: impl Fn(&TenantName) -> u64,
) -> Surplus {
    let dimension = dimension.into();
    let above = |name| -> Vec<&Tenant> { tenant_and_ancestors(tenants, name).collect() };
    let (preemptor_path, borrower_path) = (above(preemptor), above(borrower));
    let part = |branch: &[&Tenant], other: &[&Tenant]| {
        let apart = |tenant: &&&Tenant| !other.iter().any(|other| other.name == tenant.name);
        branch.iter().take_while(apart).count()
    };
    let preemptor_branch = &preemptor_path[..part(&preemptor_path, &borrower_path)];
    let victim_branch = &borrower_path[..part(&borrower_path, &preemptor_path)];
    let (Some(preemptor_root), Some(victim_root), true) = (
        preemptor_branch.last(),
        victim_branch.last(),
        has_quotas(tenants, dimension),
    ) else {
        return Surplus::default();
    };
    let excesses = victim_branch.iter().filter_map(|tenant| {
        let quota_milli = tenant.quota(dimension)?.quota_milli;
        Some(retained_milli(&tenant.name).checked_sub(quota_milli))
    });
    let borrowed_milli = excesses.min().unwrap_or_else(|| {
        nearest_quota(tenants, borrower, dimension).map_or(Some(u64::MAX), |(at, entry)| {
            let (rest, used) =
                unassigned_quota(tenants, dimension, &at.name, entry, &retained_milli);
            used.checked_sub(rest)
        })
    });
    let demand_milli = demand_milli(&preemptor_root.name).saturating_add(requested_milli);
    let taken_milli = u128::from(excess_milli(
        tenants,
        dimension,
        preemptor_root,
        demand_milli,
    ));
    let share_milli = (taken_milli * u128::from(victim_root.weight))
        .div_ceil(preemptor_root.weight.max(1).into());
    let above_share_milli = match u64::try_from(share_milli).unwrap_or(u64::MAX) {
        0 => Some(u64::MAX),
        share_milli => excess_milli(
            tenants,
            dimension,
            victim_root,
            retained_milli(&victim_root.name),
        )
        .checked_sub(share_milli),
    };
    Surplus {
        borrowed_milli,
        above_share_milli: above_share_milli.min(borrowed_milli),
    }
}

/// Maps each parent tenant (`None` for the root) to `(borrowed, weight)` of the child that borrows most per unit of
/// weight. Used to quickly skip preemption for tenants that already have their fair share, as most do in a busy pool.
pub struct MaxBorrowed<'a>(BTreeMap<Option<&'a TenantName>, (u64, u32)>);

impl<'a> MaxBorrowed<'a> {
    /// Finds the largest borrower under each parent. `used_milli` must include the usage of a tenant's descendants.
    pub fn new<'m>(
        tenants: &'a Tenants,
        dimension: impl Into<QuotaDimension<'m>>,
        used_milli: impl Fn(&TenantName) -> u64,
    ) -> Self {
        let dimension = dimension.into();
        let mut max: BTreeMap<Option<&TenantName>, (u64, u32)> = BTreeMap::new();
        if has_quotas(tenants, dimension) {
            for tenant in tenants.values() {
                let excess = excess_milli(tenants, dimension, tenant, used_milli(&tenant.name));
                let (max, weight) = max.entry(tenant.parent.as_ref()).or_insert((0, 1));
                if has_lower_share((*max, *weight), (excess, tenant.weight)) {
                    (*max, *weight) = (excess, tenant.weight);
                }
            }
        }
        Self(max)
    }

    /// Fast pre-check for [`surplus`]. `false` means that no tenant exceeds its fair share; `true` means one might.
    pub fn may_have_surplus<'m>(
        &self,
        tenants: &Tenants,
        dimension: impl Into<QuotaDimension<'m>>,
        preemptor: &TenantName,
        requested_milli: u64,
        used_milli: impl Fn(&TenantName) -> u64,
    ) -> bool {
        let dimension = dimension.into();
        tenant_and_ancestors(tenants, preemptor).any(|branch| {
            let used = used_milli(&branch.name).saturating_add(requested_milli);
            let share = (
                excess_milli(tenants, dimension, branch, used),
                branch.weight,
            );
            let max = self.0.get(&branch.parent.as_ref());
            max.is_some_and(|max| has_lower_share(share, *max))
        })
    }
}

fn has_lower_share((amount, weight): (u64, u32), (other, other_weight): (u64, u32)) -> bool {
    u128::from(amount) * u128::from(other_weight) < u128::from(other) * u128::from(weight)
}

/// Returns how far a tenant and its descendants are above their guaranteed quota, in thousandths of a GPU.
fn excess_milli(
    tenants: &Tenants,
    dimension: QuotaDimension<'_>,
    branch: &Tenant,
    used_milli: u64,
) -> u64 {
    used_milli.saturating_sub(guaranteed_milli(tenants, dimension, branch))
}

/// Returns the quota guaranteed to a tenant: its own if set, or else the sum of its children's guarantees.
fn guaranteed_milli(tenants: &Tenants, dimension: QuotaDimension<'_>, branch: &Tenant) -> u64 {
    branch.quota(dimension).map_or_else(
        || {
            let children = tenants.children(Some(&branch.name));
            children
                .map(|children| guaranteed_milli(tenants, dimension, children))
                .sum()
        },
        |entry| entry.quota_milli,
    )
}

/// Returns whether `owner` stays within its quotas in `dimension` when it reclaims GPUs under another dimension's
/// quota. Only quotas below the two tenants' lowest common ancestor count. If only `borrower` has a quota there,
/// `owner` must fit in the ancestor's unassigned quota. If neither has a quota there, the result is true.
pub fn is_within_quota_after_reclaim<'m>(
    tenants: &Tenants,
    dimension: impl Into<QuotaDimension<'m>>,
    owner: &TenantName,
    requested_milli: u64,
    borrower: &TenantName,
    demand_milli: impl Fn(&TenantName) -> u64,
) -> bool {
    let dimension = dimension.into();
    let names = |name| -> Vec<&TenantName> {
        tenant_and_ancestors(tenants, name)
            .map(|tenant| &tenant.name)
            .collect()
    };
    let (owner_path, borrower_path) = (names(owner), names(borrower));
    let owned = branch_quotas(tenants, dimension, &owner_path, &borrower_path);
    if !owned.is_empty() {
        return owned
            .iter()
            .all(|(name, quota)| demand_milli(name).saturating_add(requested_milli) <= *quota);
    }
    if branch_quotas(tenants, dimension, &borrower_path, &owner_path).is_empty() {
        return true;
    }
    owner_path
        .iter()
        .find(|name| borrower_path.contains(name))
        .and_then(|name| nearest_quota(tenants, name, dimension))
        .is_some_and(|(at, entry)| {
            let (rest, used_of_rest) =
                unassigned_quota(tenants, dimension, &at.name, entry, &demand_milli);
            used_of_rest.saturating_add(requested_milli) <= rest
        })
}

/// Returns the quotas along `branch`, a path up the tenant tree, stopping where it joins the path `other`.
fn branch_quotas<'a>(
    tenants: &Tenants,
    dimension: QuotaDimension<'_>,
    branch: &[&'a TenantName],
    other: &[&TenantName],
) -> Vec<(&'a TenantName, u64)> {
    branch
        .iter()
        .take_while(|name| !other.contains(name))
        .filter_map(|name| Some((*name, quota_of(tenants, name, dimension)?.quota_milli)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use platform_spec::PoolName;

    fn name(text: &str) -> TenantName {
        TenantName::new(text).expect("the name is valid")
    }

    fn pool() -> PoolName {
        PoolName::default_pool()
    }

    /// A tenant's (name, parent, quota, hard limit, lending limit). A quota of 0 with neither limit means no quota.
    type Row = (&'static str, &'static str, u64, Option<u64>, Option<u64>);

    /// Usage per tenant, in thousandths of a GPU.
    type Usage = &'static [(&'static str, u64)];
    /// (owner, borrower, usage, expected result, description).
    type ReclaimCase = (&'static str, &'static str, Usage, bool, &'static str);

    fn tree(rows: &[Row]) -> Tenants {
        rows.iter()
            .map(|(tenant, parent, quota_milli, limit_milli, lend_milli)| {
                let mut node = Tenant::new(name(tenant), 0);
                node.parent = (!parent.is_empty()).then(|| name(parent));
                if *quota_milli > 0 || limit_milli.is_some() || lend_milli.is_some() {
                    node.quotas.insert(
                        pool(),
                        Quota {
                            quota_milli: *quota_milli,
                            limit_milli: *limit_milli,
                            lend_milli: *lend_milli,
                        },
                    );
                }
                node
            })
            .collect()
    }

    fn used<'a>(rows: &'a [(&'a str, u64)]) -> impl Fn(&TenantName) -> u64 + Copy + 'a {
        move |tenant| {
            rows.iter()
                .find(|(name, _)| *name == tenant.as_str())
                .map_or(0, |(_, milli)| *milli)
        }
    }

    const COMPANY: &[Row] = &[
        ("company", "", 0, None, None),
        ("research", "company", 8_000, None, None),
        ("nlp", "research", 4_000, None, None),
        ("vision", "research", 4_000, None, None),
        ("products", "company", 8_000, Some(12_000), None),
        ("ads", "products", 6_000, None, None),
        ("guests", "", 0, None, None),
    ];

    #[test]
    fn tenant_borrows_from_its_parent_before_unrelated_tenants() {
        let tenants = tree(COMPANY);
        let table: &[(&str, Usage, QuotaStatus)] = &[
            ("nlp", &[], QuotaStatus::Guaranteed),
            (
                "nlp",
                &[("nlp", 3_000), ("research", 3_000)],
                QuotaStatus::Borrows {
                    milli: 1_000,
                    within: Some(name("research")),
                },
            ),
            (
                "nlp",
                &[("nlp", 4_000), ("research", 7_000)],
                QuotaStatus::Borrows {
                    milli: 2_000,
                    within: None,
                },
            ),
            (
                "ads",
                &[("ads", 2_000), ("products", 11_000)],
                QuotaStatus::OverLimit {
                    tenant: name("products"),
                    used_milli: 11_000,
                    limit_milli: 12_000,
                },
            ),
            (
                "guests",
                &[],
                QuotaStatus::Borrows {
                    milli: 2_000,
                    within: None,
                },
            ),
        ];
        for (tenant, usage, expected) in table {
            let status = quota_status(&tenants, &pool(), &name(tenant), 2_000, used(usage));
            assert_eq!(status, *expected, "{tenant} with {usage:?}");
        }
    }

    #[test]
    fn pool_without_quotas_has_no_borrowing() {
        let tenants = tree(&[("nlp", "", 0, None, None)]);
        let status = quota_status(&tenants, &pool(), &name("nlp"), 2_000, |_| 90_000);
        assert_eq!(status, QuotaStatus::Guaranteed);
    }

    #[test]
    fn cpu_only_run_ignores_quota_and_limit() {
        let tenants = tree(&[("nlp", "", 1_000, Some(1_000), None)]);
        for tenant in ["nlp", "guests"] {
            let status = quota_status(&tenants, &pool(), &name(tenant), 0, |_| 5_000);
            assert_eq!(status, QuotaStatus::Guaranteed, "{tenant}");
        }
    }

    #[test]
    fn lending_limit_does_not_apply_to_lender_or_its_descendants() {
        let tenants = tree(&[
            ("research", "", 8_000, None, Some(2_000)),
            ("nlp", "research", 4_000, None, Some(0)),
            ("vision", "research", 4_000, None, None),
            ("guests", "", 0, None, None),
        ]);
        let table: &[(&str, Usage, u64)] = &[
            ("guests", &[], 6_000),
            ("vision", &[], 4_000),
            ("nlp", &[], 0),
            ("guests", &[("research", 4_000), ("nlp", 4_000)], 2_000),
            // Lending limits reserve at least as much idle quota for a parent as for its descendants together.
            ("guests", &[("research", 4_000), ("vision", 4_000)], 4_000),
        ];
        for (tenant, usage, expected) in table {
            assert_eq!(
                withheld_milli(&tenants, &pool(), &name(tenant), used(usage)),
                *expected,
                "{tenant} with {usage:?}"
            );
        }
    }

    #[test]
    fn quota_reserved_by_both_parent_and_child_is_counted_once() {
        let tenants = tree(&[
            ("company", "", 0, None, None),
            ("research", "company", 8_000, None, Some(0)),
            ("nlp", "research", 4_000, None, Some(0)),
            ("guests", "", 0, None, None),
        ]);
        let withheld = withheld_milli(&tenants, &pool(), &name("guests"), |_| 0);
        assert_eq!(withheld, 8_000);
    }

    #[test]
    fn tenant_without_quota_gets_unassigned_parent_quota() {
        let tenants = tree(&[
            ("research", "", 8_000, None, None),
            ("nlp", "research", 6_000, None, None),
            ("vision", "research", 0, None, None),
        ]);
        for tenant in ["vision", "research"] {
            let status = quota_status(&tenants, &pool(), &name(tenant), 3_000, |_| 0);
            assert_eq!(
                status,
                QuotaStatus::Borrows {
                    milli: 1_000,
                    within: Some(name("research")),
                },
                "{tenant}: 2 of the 8 GPUs are unassigned"
            );
            let usage: Usage = match tenant {
                "vision" => &[("vision", 3_000), ("research", 3_000)],
                _ => &[("research", 3_000)],
            };
            let can_reclaim = |milli| {
                may_reclaim(
                    &tenants,
                    &pool(),
                    &name("nlp"),
                    milli,
                    &name(tenant),
                    used(usage),
                    used(usage),
                )
            };
            assert!(
                can_reclaim(6_000),
                "nlp can reclaim its quota from {tenant}"
            );
            assert!(
                !can_reclaim(6_001),
                "nlp cannot reclaim more than its quota"
            );
            let within: Usage = match tenant {
                "vision" => &[("vision", 2_000), ("research", 2_000)],
                _ => &[("research", 2_000)],
            };
            assert!(
                !may_reclaim(
                    &tenants,
                    &pool(),
                    &name("nlp"),
                    1_000,
                    &name(tenant),
                    used(within),
                    used(within)
                ),
                "{tenant} is within the unassigned quota"
            );
        }
    }

    #[test]
    fn reclaims_only_from_tenant_subtrees_that_exceed_their_quota() {
        let tenants = tree(COMPANY);
        let table: &[ReclaimCase] = &[
            (
                "nlp",
                "vision",
                &[("vision", 5_000), ("research", 5_000)],
                true,
                "a sibling above its quota",
            ),
            (
                "nlp",
                "vision",
                &[("vision", 4_000), ("research", 4_000)],
                false,
                "a sibling within its quota",
            ),
            (
                "nlp",
                "ads",
                &[("ads", 9_000), ("products", 9_000)],
                true,
                "another branch above its quota",
            ),
            (
                "nlp",
                "ads",
                &[("ads", 7_000), ("products", 7_000)],
                false,
                "the other branch is within its quota",
            ),
            (
                "nlp",
                "ads",
                &[("ads", 5_000), ("products", 9_000)],
                false,
                "the tenant itself is within its quota; another of its branch is not",
            ),
            (
                "nlp",
                "ads",
                &[
                    ("research", 8_000),
                    ("vision", 8_000),
                    ("ads", 9_000),
                    ("products", 9_000),
                ],
                false,
                "the owner's branch is full, so the sibling is preempted first",
            ),
            (
                "nlp",
                "guests",
                &[("guests", 1_000)],
                true,
                "the borrower has no quota",
            ),
            (
                "guests",
                "nlp",
                &[("nlp", 9_000), ("research", 9_000)],
                false,
                "the owner has no quota",
            ),
            (
                "nlp",
                "nlp",
                &[("nlp", 2_000)],
                false,
                "within a tenant priority decides",
            ),
        ];
        for (owner, borrower, usage, expected, reason) in table {
            assert_eq!(
                may_reclaim(
                    &tenants,
                    &pool(),
                    &name(owner),
                    1_000,
                    &name(borrower),
                    used(usage),
                    used(usage)
                ),
                *expected,
                "{owner} from {borrower}: {reason}"
            );
        }
    }
}
