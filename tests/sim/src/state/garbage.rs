//! A few file contents that users keep uploading and deleting, and the collectors that free them.

use coordinator_replica::garbage::{Horizon, Uses};
use fastrand::Rng;
use std::collections::{BTreeMap, BTreeSet};

/// Stands for a file whose hash repeats this byte.
pub type Content = u8;

pub struct Garbage {
    pub random: Rng,
    /// The copies on each coordinator, with the time of writing.
    pub disks: BTreeMap<u64, BTreeMap<Content, u64>>,
    /// The references in the shared database.
    pub referenced: BTreeSet<Content>,
    /// Acknowledged uploads, with the time at which their reference reaches the database.
    pub in_flight: Vec<(Content, u64)>,
    /// The memory of each term's leader. None of it reaches the next leader.
    pub collectors: BTreeMap<u64, Collector>,
}

#[derive(Default)]
pub struct Collector {
    pub started_us: u64,
    pub uses: Uses,
    /// The unreferenced files that a scan has found, with their times of writing.
    pub scan: Option<(Horizon, BTreeMap<Content, u64>)>,
}

impl Garbage {
    pub fn new(seed: u64) -> Self {
        Self {
            random: Rng::with_seed(seed.rotate_left(32)),
            disks: BTreeMap::new(),
            referenced: BTreeSet::new(),
            in_flight: Vec::new(),
            collectors: BTreeMap::new(),
        }
    }

    pub fn disk(&mut self, id: u64) -> &mut BTreeMap<Content, u64> {
        self.disks.entry(id).or_default()
    }

    pub fn collector(&mut self, term: u64, started_us: u64) -> &mut Collector {
        self.collectors.entry(term).or_insert_with(|| Collector {
            started_us,
            ..Collector::default()
        })
    }
}
