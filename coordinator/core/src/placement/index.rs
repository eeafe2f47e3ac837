//! The nodes that have each image or code package.

use platform_spec::{NodeName, RunId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Cache locality index, derived from runs and nodes.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct Locality {
    /// Time and run of the latest placement per image or code package.
    pub(super) placed_last: BTreeMap<Arc<str>, (u64, RunId)>,
    /// Keyed by normalized image name. Shared, because the scheduler clones the state.
    pub(super) nodes_by_image: Arc<BTreeMap<String, BTreeSet<NodeName>>>,
}
