//! Who comes next, kept as a tree: in each branch the next run of it, so that a grant moves one branch
//! along at each level and never its siblings.

use super::fair_share::{Phase, PlannedUsage, ShareKey};
use coordinator_core::queues::QueuePosition;
use std::collections::BTreeSet;

/// How far along a branch is below where it stands, its next run, and whose that is.
type Head = (ShareKey, QueuePosition, usize);

/// The tenants that have runs left to be looked at, in their turns.
#[derive(Default)]
pub struct TenantOrder {
    /// By the position at which the tenant was met.
    branches: Vec<Branch>,
    roots: BTreeSet<Head>,
}

#[derive(Default)]
struct Branch {
    /// The next run of each tenant right below.
    heads: BTreeSet<Head>,
    /// That of the tenant itself.
    own: Option<Head>,
    /// The first of them, as it stands among the heads of the tenant above.
    first: Option<Head>,
}

impl TenantOrder {
    /// Whose turn it is: the number given for the tenant.
    pub fn first(&self) -> Option<usize> {
        self.roots.first().map(|(_, _, cursor)| *cursor)
    }

    /// The next run of a met tenant is this, and what it and those above hold may have grown.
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
