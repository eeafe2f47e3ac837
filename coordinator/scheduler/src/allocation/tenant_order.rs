//! A tournament tree of tenants in fair-share order. A placement updates only the path from its tenant to the root.

use super::fair_share::{Phase, PlannedUsage, ShareKey};
use coordinator_core::queues::QueuePosition;
use std::collections::BTreeSet;

/// A subtree's sort key, its next run, and the index of that run's tenant cursor.
type Head = (ShareKey, QueuePosition, usize);

/// The tenants that still have runs to try, in fair-share order.
#[derive(Default)]
pub struct TenantOrder {
    /// Indexed like the tenants in [`PlannedUsage`].
    branches: Vec<Branch>,
    roots: BTreeSet<Head>,
}

#[derive(Default)]
struct Branch {
    /// The next run of each child tenant.
    heads: BTreeSet<Head>,
    /// The tenant's own next run.
    own: Option<Head>,
    /// The minimum of `own` and `heads`, as stored in the parent's `heads`.
    first: Option<Head>,
}

impl TenantOrder {
    /// Returns the cursor index of the tenant to schedule next.
    pub fn first(&self) -> Option<usize> {
        self.roots.first().map(|(_, _, cursor)| *cursor)
    }

    /// Sets a tenant's next run and updates the sort keys of the tenant and its ancestors.
    pub fn set(
        &mut self,
        planned: &PlannedUsage<'_>,
        phase: Phase,
        tenant: usize,
        cursor: usize,
        next: Option<QueuePosition>,
    ) {
        if self.branches.len() < planned.tenant_count() {
            self.branches
                .resize_with(planned.tenant_count(), Branch::default);
        }
        self.branches[tenant].own = next.map(|place| (ShareKey::default(), place, cursor));
        let mut current = Some(tenant);
        while let Some(position) = current {
            current = planned.parent(position);
            let branch = &mut self.branches[position];
            let first = branch.own.iter().chain(branch.heads.first()).min().map(
                |(below, place, cursor)| {
                    let key = below.prepend(planned.usage_ratio(position, phase));
                    (key, *place, *cursor)
                },
            );
            let before = std::mem::replace(&mut branch.first, first);
            if before == first {
                continue;
            }
            let heads = match current {
                Some(parent) => &mut self.branches[parent].heads,
                None => &mut self.roots,
            };
            if let Some(before) = before {
                heads.remove(&before);
            }
            heads.extend(first);
        }
    }
}
