//! Merges a tenant's queues in scheduling order. The planner and the displayed queue positions both use it.
//!
//! A planned start only moves a person back. So the indexed order is a lower bound, and a run's key is corrected when
//! the run reaches the front.

use super::shape_queue::{OrderKey, ShapeQueue, UserQueues, UserShare, UserShares};
use super::types::QueuePosition;
use platform_spec::UserName;
use std::cmp::Reverse;
use std::collections::{BinaryHeap, btree_map, btree_set};
use std::ops::Bound;

/// Later than the epoch of every real start.
const FIRST_PLANNED_EPOCH: u64 = 1 << 63;

/// The starts that a plan has given to each person of a tenant.
#[derive(Debug, Default)]
pub struct PlannedStarts {
    /// Sorted by name. A plan starts runs of only a few people in each tenant.
    by_user: Vec<(UserName, UserShares)>,
    count: u64,
}

impl PlannedStarts {
    pub fn add(&mut self, person: &UserName, gpu_milli: u64) {
        let position = self.search(person).unwrap_or_else(|position| {
            self.by_user
                .insert(position, (person.clone(), UserShares::default()));
            position
        });

        let (_, shares) = &mut self.by_user[position];
        let share = if gpu_milli > 0 {
            &mut shares.with_gpus
        } else {
            &mut shares.without_gpus
        };
        share.gpu_milli += gpu_milli;
        share.last_start = FIRST_PLANNED_EPOCH + self.count;
        self.count += 1;
    }

    pub fn gpu_milli(&self, person: &UserName) -> u64 {
        self.get(person)
            .map_or(0, |shares| shares.with_gpus.gpu_milli)
    }

    fn get(&self, person: &UserName) -> Option<&UserShares> {
        Some(&self.by_user[self.search(person).ok()?].1)
    }

    fn search(&self, person: &UserName) -> Result<usize, usize> {
        self.by_user.binary_search_by(|(name, _)| name.cmp(person))
    }
}

/// A position in a tenant's queues. [`Self::peek`] finds the current run, and the other methods move past it.
pub struct QueueCursor<'a> {
    queues: Vec<Source<'a>>,
    heads: BinaryHeap<Reverse<Head<'a>>>,
    deferred: Vec<Reverse<Head<'a>>>,
}

struct Source<'a> {
    status: Status,
    unread: Unread<'a>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Status {
    Open,
    Deferred,
    Closed,
}

enum Unread<'a> {
    Runs(btree_set::Iter<'a, QueuePosition>),
    Users(&'a UserQueues, btree_map::Iter<'a, OrderKey, UserName>),
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Head<'a> {
    key: OrderKey,
    queue: usize,
    /// The run's person and their indexed key, if the queue is split by person.
    user: Option<(&'a UserName, &'a OrderKey)>,
    /// Whether the head stands for the person's run after `key`. Few people get a second turn in one plan, so that run
    /// is looked up only when the head reaches the front.
    is_passed: bool,
}

impl<'a> QueueCursor<'a> {
    pub fn new(queues: impl Iterator<Item = &'a ShapeQueue>) -> Self {
        let source = |queue: &'a ShapeQueue| Source {
            status: Status::Open,
            unread: match &queue.users {
                Some(users) => Unread::Users(users, users.heads.iter()),
                None => Unread::Runs(queue.iter()),
            },
        };
        let capacity = queues.size_hint().1.unwrap_or(0);
        let mut cursor = Self {
            queues: Vec::with_capacity(capacity),
            heads: BinaryHeap::with_capacity(capacity + 2),
            deferred: Vec::new(),
        };
        cursor.queues.extend(queues.map(source));

        for queue in 0..cursor.queues.len() {
            cursor.read(queue);
        }
        cursor
    }

    /// Returns the run that goes next after the `planned` starts.
    pub fn peek(&mut self, planned: &PlannedStarts) -> Option<QueuePosition> {
        loop {
            let Reverse(head) = *self.heads.peek()?;
            match self.queues[head.queue].status {
                Status::Closed => self.close_queue(),
                Status::Deferred => self.defer_queue(),
                Status::Open => match self.planned_share(&head, planned) {
                    Some(share) if share != head.key.share => {
                        self.pop();
                        let key = OrderKey::new(head.key.position, share);
                        self.heads.push(Reverse(Head { key, ..head }));
                    }
                    _ if head.is_passed => self.read_next_of_user(),
                    _ => return Some(head.key.position),
                },
            }
        }
    }

    /// Moves past the current run.
    pub fn advance(&mut self) {
        if let Some(head) = self.pop().filter(|head| head.user.is_some()) {
            self.heads.push(Reverse(Head {
                is_passed: true,
                ..head
            }));
        }
    }

    /// Replaces the first head with the next run of its person.
    fn read_next_of_user(&mut self) {
        if let Some(head) = self.pop()
            && let Some((person, users)) = self.user_of(&head)
            && let Some(queue) = users.by_user.get(person)
            && let Some(next) = queue
                .positions
                .range((Bound::Excluded(head.key.position), Bound::Unbounded))
                .next()
        {
            let key = OrderKey::new(*next, head.key.share);
            self.heads.push(Reverse(Head {
                key,
                is_passed: false,
                ..head
            }));
        }
    }

    /// Moves past the current run and the identical runs of its person.
    pub fn skip_user(&mut self) {
        self.pop();
    }

    /// Moves past the current run and all identical runs.
    pub fn close_queue(&mut self) {
        if let Some(Reverse(head)) = self.heads.pop() {
            self.queues[head.queue].status = Status::Closed;
        }
    }

    /// Sets the current run and all identical runs aside until [`Self::resume_deferred`].
    pub fn defer_queue(&mut self) {
        if let Some(Reverse(head)) = self.heads.pop() {
            self.queues[head.queue].status = Status::Deferred;
            self.deferred.push(Reverse(head));
        }
    }

    /// Continues with only the deferred queues.
    pub fn resume_deferred(&mut self) {
        for Reverse(head) in &self.deferred {
            self.queues[head.queue].status = Status::Open;
        }
        self.heads = std::mem::take(&mut self.deferred).into();
    }

    /// Moves past all runs, including the deferred ones.
    pub fn close(&mut self) {
        self.heads.clear();
        self.deferred.clear();
    }

    /// Moves to a run of `person`, skipping the people who come before it.
    pub(super) fn seek(&mut self, position: QueuePosition, person: &UserName) {
        while let Some(Reverse(head)) = self.heads.peek()
            && head.key.position != position
        {
            if head.user.is_some_and(|(other, _)| other == person) {
                self.read_next_of_user();
            } else {
                self.skip_user();
            }
        }
    }

    /// Returns the remaining runs in the order in which they start if all fit and no run ends.
    pub(super) fn into_order(mut self) -> impl Iterator<Item = QueuePosition> {
        let mut planned = PlannedStarts::default();
        std::iter::from_fn(move || {
            let position = self.peek(&planned)?;
            if let Some((person, users)) = self.user_of(&self.heads.peek()?.0) {
                planned.add(person, users.gpu_milli);
            }
            self.advance();
            Some(position)
        })
    }

    fn user_of(&self, head: &Head<'a>) -> Option<(&'a UserName, &'a UserQueues)> {
        let (person, _) = head.user?;
        match self.queues[head.queue].unread {
            Unread::Users(users, _) => Some((person, users)),
            Unread::Runs(_) => None,
        }
    }

    /// Returns the share of the run's person, if planned starts affect it.
    fn planned_share(&self, head: &Head<'a>, planned: &PlannedStarts) -> Option<UserShare> {
        let (person, indexed) = head.user?;
        let added = planned.get(person)?;
        let (_, users) = self.user_of(head)?;

        let added = added.for_request(users.gpu_milli);
        users.has_fair_share.then(|| UserShare {
            gpu_milli: indexed.share.gpu_milli + added.gpu_milli,
            last_start: indexed.share.last_start.max(added.last_start),
        })
    }

    /// Removes the first head. If it came directly from the index, its successor there takes its place.
    fn pop(&mut self) -> Option<Head<'a>> {
        let Reverse(head) = self.heads.pop()?;
        if !head.is_passed && head.user.is_none_or(|(_, indexed)| *indexed == head.key) {
            self.read(head.queue);
        }
        Some(head)
    }

    fn read(&mut self, queue: usize) {
        let next = match &mut self.queues[queue].unread {
            Unread::Runs(runs) => runs
                .next()
                .map(|position| (OrderKey::new(*position, UserShare::default()), None)),
            Unread::Users(_, heads) => heads
                .next()
                .map(|(key, person)| (*key, Some((person, key)))),
        };
        if let Some((key, user)) = next {
            self.heads.push(Reverse(Head {
                key,
                queue,
                user,
                is_passed: false,
            }));
        }
    }
}
