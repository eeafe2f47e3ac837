//! Maps each run or array to the runs and arrays that wait for it to end.

use platform_spec::Submission;
use std::collections::{BTreeMap, BTreeSet};

/// Runs and arrays that wait outside the queue, indexed by the dependencies that they wait for.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Dependents {
    by_dependency: BTreeMap<Submission, BTreeSet<Submission>>,
}

impl Dependents {
    pub(super) fn insert(&mut self, dependency: Submission, dependent: Submission) {
        self.by_dependency
            .entry(dependency)
            .or_default()
            .insert(dependent);
    }

    pub(super) fn remove(&mut self, dependency: Submission, dependent: Submission) {
        if let Some(dependents) = self.by_dependency.get_mut(&dependency) {
            dependents.remove(&dependent);
            if dependents.is_empty() {
                self.by_dependency.remove(&dependency);
            }
        }
    }

    pub(super) fn of(&self, dependency: Submission) -> Vec<Submission> {
        let dependents = self.by_dependency.get(&dependency);
        dependents.into_iter().flatten().copied().collect()
    }

    pub(crate) fn clear(&mut self) {
        self.by_dependency.clear();
    }
}
