//! Who finds a node of its own, when several want the same: each member has a seat, and an augmenting path
//! finds it a node by moving others along.

use platform_spec::NodeName;
use std::collections::{BTreeMap, BTreeSet};

/// The members that have found a node.
#[derive(Debug, Clone, Default)]
pub struct Seats<'a> {
    /// The nodes that would do, by seat.
    open: Vec<Vec<&'a NodeName>>,
    taken: BTreeMap<&'a NodeName, usize>,
}

impl<'a> Seats<'a> {
    /// Finds each of so many members a node among these, or leaves everything as it was.
    pub fn seat_all(&mut self, members: usize, fitting: &[&'a NodeName]) -> bool {
        let before = self.clone();
        for _ in 0..members {
            self.open.push(fitting.to_vec());
            if !self.seat(self.open.len() - 1, &mut BTreeSet::new()) {
                *self = before;
                return false;
            }
        }
        true
    }

    fn seat(&mut self, seat: usize, tried: &mut BTreeSet<&'a NodeName>) -> bool {
        for node in self.open[seat].clone() {
            if !tried.insert(node) {
                continue;
            }
            let moves = match self.taken.get(node).copied() {
                None => true,
                Some(other) => self.seat(other, tried),
            };
            if moves {
                self.taken.insert(node, seat);
                return true;
            }
        }
        false
    }
}
