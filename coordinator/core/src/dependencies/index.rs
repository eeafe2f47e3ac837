//! The dependents of each run and array.

use platform_spec::Submission;
use std::collections::{BTreeMap, BTreeSet};

/// Held runs and arrays by what they wait for.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Followers {
    by_awaited: BTreeMap<Submission, BTreeSet<Submission>>,
}

impl Followers {
    pub(super) fn insert(&mut self, awaited: Submission, follower: Submission) {
        self.by_awaited.entry(awaited).or_default().insert(follower);
    }

    pub(super) fn remove(&mut self, awaited: Submission, follower: Submission) {
        if let Some(followers) = self.by_awaited.get_mut(&awaited) {
            followers.remove(&follower);
            if followers.is_empty() {
                self.by_awaited.remove(&awaited);
            }
        }
    }

    pub(super) fn of(&self, awaited: Submission) -> Vec<Submission> {
        let followers = self.by_awaited.get(&awaited);
        followers.into_iter().flatten().copied().collect()
    }

    pub(crate) fn clear(&mut self) {
        self.by_awaited.clear();
    }
}
