//! Bipartite matching of ranks to distinct nodes, using augmenting paths.

use platform_spec::NodeName;
use std::collections::{BTreeMap, BTreeSet};

/// A matching of ranks to distinct nodes.
#[derive(Debug, Clone, Default)]
pub struct NodeMatching<'a> {
    candidates: Vec<Vec<&'a NodeName>>,
    matched: BTreeMap<&'a NodeName, usize>,
}

impl<'a> NodeMatching<'a> {
    /// Matches each rank to a distinct node of `fitting`. On failure, leaves the matching unchanged.
    pub fn try_assign(&mut self, ranks: usize, fitting: &[&'a NodeName]) -> bool {
        let before = self.clone();
        for _ in 0..ranks {
            self.candidates.push(fitting.to_vec());
            if !self.augment(self.candidates.len() - 1, &mut BTreeSet::new()) {
                *self = before;
                return false;
            }
        }
        true
    }

    fn augment(&mut self, rank: usize, visited: &mut BTreeSet<&'a NodeName>) -> bool {
        for node in self.candidates[rank].clone() {
            if !visited.insert(node) {
                continue;
            }
            let is_available = match self.matched.get(node).copied() {
                None => true,
                Some(other) => self.augment(other, visited),
            };
            if is_available {
                self.matched.insert(node, rank);
                return true;
            }
        }
        false
    }
}
