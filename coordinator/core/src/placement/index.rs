//! The nodes that have each image or code package.

use platform_spec::{NodeName, RunId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Derived from runs and nodes.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct Locality {
    /// The run that was placed last with each content, and when.
    pub(super) placed_last: BTreeMap<Arc<str>, (u64, RunId)>,
    /// Nodes with each image, by its full name; shared, as plans are tried on copies.
    pub(super) nodes_by_image: Arc<BTreeMap<String, BTreeSet<NodeName>>>,
}
