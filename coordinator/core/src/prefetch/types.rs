//! What the nodes' data caches contain, and what a run waits for while nodes prefetch its data sets.

use coordinator_admission::NodeDescription;
use platform_spec::datasets::DataVersion;
use platform_spec::{
    DATASETS_LEVEL, NodeName, RankDemand, SERVICES_LEVEL, TenantName, WorkloadSpec,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Variants of the runtimes, with the feature level that an agent needs for each, newest first. Older agents lack the
/// variants, so placement, preemption and backfill all skip their nodes without a rule of their own.
const RUNTIME_VARIANTS: [(u32, &str, &str); 4] = [
    (SERVICES_LEVEL, "process", "process+http"),
    (SERVICES_LEVEL, "docker", "docker+http"),
    (DATASETS_LEVEL, "process", "process+data"),
    (DATASETS_LEVEL, "docker", "docker+data"),
];

/// Marks a node as able to start the runs that its agent's feature level supports.
pub fn add_runtime_variants(node: &mut NodeDescription, agent_level: u32) {
    for (level, runtime, variant) in RUNTIME_VARIANTS {
        if level <= agent_level && node.runtimes.contains(runtime) {
            node.runtimes.insert(variant.to_owned());
        }
    }
}

pub fn is_runtime_variant(runtime: &str) -> bool {
    RUNTIME_VARIANTS
        .iter()
        .any(|(_, _, variant)| *variant == runtime)
}

/// Restricts `demand` to nodes whose agents support the data sets, volumes and HTTP server of `spec`.
pub fn with_runtime_variant(mut demand: RankDemand, spec: &WorkloadSpec) -> RankDemand {
    let needed = spec.launch.feature_level();
    let mut variants = RUNTIME_VARIANTS.into_iter();
    if let Some((_, _, variant)) =
        variants.find(|(level, runtime, _)| *level <= needed && *runtime == demand.runtime)
    {
        demand.runtime = variant;
    }
    demand
}

/// The distinct versions that a run reads. Tenants share no cached data, so the tenant is part of their identity.
pub struct RunData<'a> {
    pub tenant: &'a TenantName,
    pub versions: Vec<&'a DataVersion>,
}

impl<'a> RunData<'a> {
    pub fn new(tenant: &'a TenantName, spec: &'a WorkloadSpec) -> Self {
        let inputs = spec.launch.data.values();
        let mut versions: Vec<_> = inputs.filter_map(|input| input.version.as_ref()).collect();
        versions.sort_by_key(|&version| &version.sha256);
        versions.dedup();
        Self { tenant, versions }
    }

    pub fn size_bytes(&self) -> u64 {
        let sizes = self.versions.iter().map(|version| version.size_bytes);
        sizes.fold(0, u64::saturating_add)
    }

    /// Whether the version that an agent names is one of these.
    pub fn includes(&self, tenant: &str, sha256: &str) -> bool {
        self.tenant.as_str() == tenant
            && self.versions.iter().any(|version| version.sha256 == sha256)
    }
}

/// The complete versions in a node's data cache, as last reported.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DataCache {
    /// `None` until the agent has reported.
    pub limit_bytes: Option<u64>,
    versions: BTreeMap<TenantName, BTreeSet<String>>,
}

/// Shortens a version's hash. A complete hash in the state would protect a deleted data set from garbage collection.
fn short_hash(sha256: &str) -> &str {
    &sha256[..sha256.floor_char_boundary(24)]
}

impl DataCache {
    pub fn with_limit(limit_bytes: u64) -> Self {
        Self {
            limit_bytes: Some(limit_bytes),
            versions: BTreeMap::new(),
        }
    }

    pub fn is_unreported(&self) -> bool {
        self.limit_bytes.is_none()
    }

    pub fn insert(&mut self, tenant: TenantName, sha256: &str) {
        self.versions
            .entry(tenant)
            .or_default()
            .insert(short_hash(sha256).to_owned());
    }

    fn contains(&self, tenant: &TenantName, version: &DataVersion) -> bool {
        self.versions
            .get(tenant)
            .is_some_and(|all| all.contains(short_hash(&version.sha256)))
    }

    pub fn has_all(&self, data: &RunData<'_>) -> bool {
        data.versions
            .iter()
            .all(|version| self.contains(data.tenant, version))
    }

    pub fn can_hold(&self, size_bytes: u64) -> bool {
        self.limit_bytes.is_none_or(|limit| size_bytes <= limit)
    }

    /// Returns the bytes that the node must fetch, counting at least one for each version, or `u64::MAX` if its cache
    /// is too small.
    pub fn fetch_cost(&self, data: &RunData<'_>) -> u64 {
        if !self.can_hold(data.size_bytes()) {
            return u64::MAX;
        }
        let missing = data
            .versions
            .iter()
            .filter(|version| !self.contains(data.tenant, version));
        missing
            .map(|version| version.size_bytes.max(1))
            .fold(0, u64::saturating_add)
    }
}

/// A run's wait for its data sets.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Prefetch {
    /// The nodes that fetch for this run. Empty before they are chosen, and while it relies on another run's nodes.
    pub nodes: BTreeSet<NodeName>,
    /// The nodes that could not fetch the data.
    pub avoided: BTreeSet<NodeName>,
    /// How often this run has made further nodes fetch.
    pub rounds: u32,
}

/// The scheduler's decision about a run that waits for its data sets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PrefetchStep {
    Fetch(Prefetch),
    /// The run enters the queue.
    Release,
    /// The run fails with this message.
    Fail(String),
}
