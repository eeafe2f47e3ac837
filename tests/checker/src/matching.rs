//! Who finds a node of its own, when several want the same: each member has a seat, and an augmenting path
//! finds it a node by moving others along.

use platform_spec::NodeName;
use std::collections::{BTreeMap, BTreeSet};

/// The members that have found a node.
#[derive(Debug, Clone, Default)]
pub struct NodeMatching<'a> {
    /// The nodes that would do, by seat.
    candidates: Vec<Vec<&'a NodeName>>,
    matched: BTreeMap<&'a NodeName, usize>,
}

impl<'a> NodeMatching<'a> {
    /// Finds each of so many members a node among these, or leaves everything as it was.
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
