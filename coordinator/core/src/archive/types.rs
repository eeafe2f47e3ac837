//! The archived form of a run, and what the state remembers of archived runs.

use crate::arrays::{Array, ArrayProgress};
use crate::pipelines::{Pipeline, Step};
use crate::runs::Run;
use platform_spec::NodeName;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// All that the state holds about one run. The database stores it as JSON, so a new field needs a default.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RunRecord {
    pub run: Run,
    /// The run's array, with its totals once it has finished.
    pub array: Option<(Array, Option<ArrayProgress>)>,
    pub pipeline: Option<Pipeline>,
    pub step: Option<Step>,
}

/// What the state's rules need to know about archived runs, since they cannot read the database.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub(crate) struct ArchiveSummary {
    /// The first and last id of each range of archived runs. Between them are other runs, or ids that a restore skipped.
    pub ids: BTreeMap<u64, u64>,
    /// Charges by current budget period and then by scope. A tenant's entry excludes its descendants.
    pub charges: BTreeMap<String, BTreeMap<String, u128>>,
    /// When each node last ran an archived run.
    pub node_used_us: BTreeMap<NodeName, u64>,
}

impl ArchiveSummary {
    pub(super) fn insert(&mut self, id: u64) {
        let last = self.ids.remove(&(id + 1)).unwrap_or(id);
        let before = self.ids.range(..id).next_back();
        let before = before.filter(|(_, end)| **end + 1 == id);
        let first = before.map_or(id, |(first, _)| *first);
        self.ids.insert(first, last);
    }
}
