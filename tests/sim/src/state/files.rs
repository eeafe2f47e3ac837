//! The files that users have uploaded.

use super::garbage::Garbage;
use coordinator_replica::files::FileId;
use fastrand::Rng;
use std::collections::BTreeSet;

/// State of the file upload workload.
pub struct Files {
    /// A separate random number generator, so that file uploads do not change the other events that a seed produces.
    pub random: Rng,
    pub next_step_us: u64,
    pub replaces_coordinators: bool,
    pub acknowledged: BTreeSet<FileId>,
    pub garbage: Garbage,
}

impl Files {
    pub fn new(seed: u64) -> Self {
        Self {
            random: Rng::with_seed(!seed),
            next_step_us: 0,
            replaces_coordinators: seed.is_multiple_of(3),
            acknowledged: BTreeSet::new(),
            garbage: Garbage::new(seed),
        }
    }
}
