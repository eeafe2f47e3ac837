//! Ranks the classes of nodes that fit a request by loss: how much placing the request lowers a node's value.

use super::class::{Catalogue, signed};
use super::shape::Shape;
use super::valuation::{DeviceNeed, DeviceNeeds};
use std::collections::BTreeSet;

/// Index of a node class within one inventory.
pub(super) type ClassId = u32;

/// Tie-breaker between equally scored node classes: a node's sort key, then the class's position in
/// `Inventory::populated`. The sort key comes first so that the order does not depend on the inventory's history.
pub(super) type TieBreaker = (u64, usize);

/// Sort key of a node class: extra NVLink islands spanned, loss of node value, tie-breaker and class id.
pub(super) type RankingEntry = (u8, i64, TieBreaker, ClassId);

/// The node classes (groups of nodes with equal free capacity) that fit one resource request, best first. A class whose
/// tie-breaker changes gets a new entry, and its old entry becomes stale.
#[derive(Debug, Clone)]
pub(super) struct Ranking {
    pub shape: Shape,
    /// Share and memory needed on each device kind.
    needs: Vec<Option<DeviceNeed>>,
    pub ranked: BTreeSet<RankingEntry>,
    /// Number of entries of the inventory's `populated` log already processed.
    pub seen: usize,
}

impl Ranking {
    pub fn new(shape: Shape) -> Self {
        Self {
            shape,
            needs: Vec::new(),
            ranked: BTreeSet::new(),
            seen: 0,
        }
    }

    /// Clears the ranking after class IDs or node values have changed.
    pub fn reset(&mut self) {
        self.ranked.clear();
        self.seen = 0;
    }

    /// Returns what this ranking's resource request needs on each kind of device.
    pub fn needs(&mut self, catalogue: &Catalogue) -> &DeviceNeeds {
        for kind in &catalogue.kinds[self.needs.len()..] {
            let need = self.shape.required_mib(&kind.model, kind.memory_mib);
            self.needs.push(need.map(|need_mib| DeviceNeed {
                share_milli:
                    i32::try_from(self.shape.share_on(kind.memory_mib)).unwrap_or(i32::MAX),
                memory_mib: signed(need_mib),
            }));
        }
        &self.needs
    }
}
