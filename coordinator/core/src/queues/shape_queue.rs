//! The queue of a tenant's identical runs, split by person where per-user limits or fair share apply.
//!
//! The people are stored in scheduling order, without those at their limit. So a plan that finds no room for a shape
//! reads one run, however many people wait.

use super::types::QueuePosition;
use platform_spec::UserName;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;

/// A person's fair-share sort key. It changes only when a run starts or ends, so it can be indexed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct UserShare {
    pub gpu_milli: u64,
    /// Epoch of the person's latest start. It makes people with equal use alternate.
    pub last_start: u64,
}

/// A person's sort keys. Runs without GPUs have their own, so that they do not delay the person's other runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct UserShares {
    pub with_gpus: UserShare,
    pub without_gpus: UserShare,
}

impl UserShares {
    pub(super) fn for_request(self, gpu_milli: u64) -> UserShare {
        if gpu_milli > 0 {
            self.with_gpus
        } else {
            self.without_gpus
        }
    }
}

/// What decides the order of a person's runs in one tenant and pool.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct UserStanding {
    /// `None` if fair share among users is off.
    pub shares: Option<UserShares>,
    /// Upper bound on the milli-GPUs that the person may still get. It ignores their use in sibling tenants.
    pub headroom_milli: u64,
}

/// Sort key of a run within its tenant. The level comes before fair share, or time slicing would at once preempt the
/// run that fair share has started.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct OrderKey {
    priority_and_level: (u32, u32),
    pub share: UserShare,
    pub position: QueuePosition,
}

impl OrderKey {
    pub fn new(position: QueuePosition, share: UserShare) -> Self {
        Self {
            priority_and_level: position.priority_and_level(),
            share,
            position,
        }
    }
}

/// Runs with the same scheduling requirements. Dereferences to their positions.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ShapeQueue {
    positions: BTreeSet<QueuePosition>,
    pub(super) users: Option<UserQueues>,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct UserQueues {
    /// Milli-GPUs that each run requests.
    pub gpu_milli: u64,
    pub has_fair_share: bool,
    /// The first run of each person who has headroom for it.
    pub heads: BTreeMap<OrderKey, UserName>,
    pub by_user: BTreeMap<UserName, UserQueue>,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct UserQueue {
    /// `None` while the person is at their limit.
    share: Option<UserShare>,
    pub positions: BTreeSet<QueuePosition>,
}

impl UserQueue {
    fn head(&self) -> Option<OrderKey> {
        Some(OrderKey::new(*self.positions.first()?, self.share?))
    }
}

impl UserQueues {
    /// Changes a person's queue, if they have one, and re-sorts them.
    fn update(&mut self, person: &UserName, change: impl FnOnce(&mut UserQueue)) {
        let Some(queue) = self.by_user.get_mut(person) else {
            return;
        };
        let before = queue.head();
        change(queue);
        let after = queue.head();

        if queue.positions.is_empty() {
            self.by_user.remove(person);
        }
        if before != after {
            if let Some(before) = before {
                self.heads.remove(&before);
            }
            self.heads.extend(after.map(|key| (key, person.clone())));
        }
    }
}

impl ShapeQueue {
    /// Adds a run. Either all runs of a queue have a `standing`, or none has.
    pub(super) fn insert(
        &mut self,
        position: QueuePosition,
        gpu_milli: u64,
        person: &UserName,
        standing: Option<UserStanding>,
    ) {
        self.positions.insert(position);
        let Some(standing) = standing else {
            return;
        };

        let users = self.users.get_or_insert_with(|| UserQueues {
            gpu_milli,
            has_fair_share: standing.shares.is_some(),
            ..UserQueues::default()
        });
        users.by_user.entry(person.clone()).or_default();
        users.update(person, |queue| {
            queue.positions.insert(position);
        });
        self.set_standing(person, standing);
    }

    pub(super) fn remove(&mut self, position: QueuePosition, person: &UserName) {
        self.positions.remove(&position);
        if let Some(users) = &mut self.users {
            users.update(person, |queue| {
                queue.positions.remove(&position);
            });
        }
    }

    pub(super) fn set_standing(&mut self, person: &UserName, standing: UserStanding) {
        if let Some(users) = &mut self.users {
            let share = standing
                .shares
                .unwrap_or_default()
                .for_request(users.gpu_milli);
            let has_headroom = users.gpu_milli <= standing.headroom_milli;
            users.update(person, |queue| queue.share = has_headroom.then_some(share));
        }
    }

    /// Returns the runs of the people who are at their limit.
    pub(super) fn at_limit(&self) -> impl Iterator<Item = QueuePosition> {
        self.users
            .iter()
            .flat_map(|users| users.by_user.values())
            .filter(|queue| queue.share.is_none())
            .flat_map(|queue| queue.positions.iter().copied())
    }
}

impl Deref for ShapeQueue {
    type Target = BTreeSet<QueuePosition>;

    fn deref(&self) -> &Self::Target {
        &self.positions
    }
}
