//! Who comes next, kept as a tree: in each branch the next run of it, so that a grant moves one branch
//! along at each level and never its siblings.

use super::fair_share::{Phase, PlannedUse, Turn};
use coordinator_core::queues::QueuePlace;
use std::collections::BTreeSet;

/// How far along a branch is below where it stands, its next run, and whose that is.
type Head = (Turn, QueuePlace, usize);

/// The tenants that have runs left to be looked at, in their turns.
#[derive(Default)]
pub struct Turns {
    /// By the position at which the tenant was met.
    branches: Vec<Branch>,
    tops: BTreeSet<Head>,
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

impl Turns {
    /// Whose turn it is: the number given for the tenant.
    pub fn first(&self) -> Option<usize> {
        self.tops.first().map(|(_, _, whose)| *whose)
    }

    /// The next run of a met tenant is this, and what it and those above hold may have grown.
    pub fn set(
        &mut self,
        planned: &PlannedUse<'_>,
        phase: Phase,
        tenant: usize,
        whose: usize,
        next: Option<QueuePlace>,
    ) {
        if self.branches.len() < planned.met() {
            self.branches.resize_with(planned.met(), Branch::default);
        }
        self.branches[tenant].own = next.map(|place| (Turn::default(), place, whose));
        let mut climbing = Some(tenant);
        while let Some(position) = climbing {
            climbing = planned.above(position);
            let branch = &mut self.branches[position];
            let first =
                branch
                    .own
                    .iter()
                    .chain(branch.heads.first())
                    .min()
                    .map(|(below, place, whose)| {
                        let turn = below.under(planned.part(position, phase));
                        (turn, *place, *whose)
                    });
            let before = std::mem::replace(&mut branch.first, first);
            if before == first {
                continue;
            }
            let heads = match climbing {
                Some(above) => &mut self.branches[above].heads,
                None => &mut self.tops,
            };
            if let Some(before) = before {
                heads.remove(&before);
            }
            heads.extend(first);
        }
    }
}
