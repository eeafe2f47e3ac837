//! Indexes the nodes on which each container image or code package is probably cached.

use platform_spec::{NodeName, RunId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Index of where container images and code packages are probably cached, derived from runs and nodes.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct Locality {
    /// For each image or code package, when a run that uses it was last placed, and that run's ID.
    pub(super) placed_last: BTreeMap<Arc<str>, (u64, RunId)>,
    /// Nodes that have each image, by normalized image name. In an `Arc`, because the scheduler clones the state.
    pub(super) nodes_by_image: Arc<BTreeMap<String, BTreeSet<NodeName>>>,
}
