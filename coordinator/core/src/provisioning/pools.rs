//! Creates and resizes provisioned pools, and adds and removes their nodes.

use super::types::{MAX_PROVISIONED_NODES, ProvisionedNode, ProvisionedPool};
use crate::cluster::{CredentialHolder, Joiner};
use crate::nodes::{MAX_CAPACITY, Node};
use crate::settings::commands::SetPool;
use crate::state::{ApplyResult, Event, State};
use coordinator_admission::{
    DeviceDescription, DeviceTopology, NodeDescription, Rejection, RejectionKind, ensure,
};
use platform_spec::provisioning::Provisioning;
use platform_spec::{DeviceId, NodeName, PoolName};
use std::collections::BTreeMap;

const MAX_GPUS: u32 = 64;
const MAX_MODEL_BYTES: usize = 64;
const MAX_IDLE_TIMEOUT_MS: u64 = 24 * 3_600 * 1000;
/// How much of a pool's name goes into the names of its jobs, which must fit in a DNS label.
const MAX_PREFIX_CHARS: usize = 20;

impl State {
    pub fn provisioned_pools(&self) -> &BTreeMap<PoolName, ProvisionedPool> {
        &self.provisioned
    }

    /// Returns the settings of a pool, if it is provisioned.
    pub fn provisioning(&self, pool: &PoolName) -> Option<&Provisioning> {
        self.pools.get(pool)?.provisioning.as_ref()
    }

    /// Returns the provisioned pool to which a node name belongs, even if the node has left.
    pub fn provisioned_pool_of(&self, node: &NodeName) -> Option<&PoolName> {
        let (owner, _) = node.as_str().rsplit_once('-')?;
        let mut pools = self.provisioned.iter();
        pools.find_map(|(name, pool)| (pool.owner == owner).then_some(name))
    }

    pub(super) fn provisioned_node_mut(&mut self, name: &NodeName) -> Option<&mut ProvisionedNode> {
        self.nodes.get_mut(name)?.provisioned.as_deref_mut()
    }

    /// Validates new settings for a pool. Also used for dry runs.
    pub fn check_provisioning(&self, name: &PoolName, new: &Provisioning) -> Result<(), Rejection> {
        check_limits(new)?;
        let conflict = |message| Rejection::new(RejectionKind::Conflict, message);
        let Some((old, pool)) = self.provisioning(name).zip(self.provisioned.get(name)) else {
            return ensure(self.node_count(name) == 0, || {
                conflict(format!("pool {name} already has nodes of its own"))
                    .hint("create a separate pool for the host cluster")
            });
        };
        ensure(pool.jobs.is_empty() || has_same_nodes(old, new), || {
            conflict(format!(
                "cannot change the host or shape of pool {name} while it has jobs"
            ))
            .hint(format!(
                "let its jobs end first: platform pools set {name} --max-nodes 0"
            ))
        })
    }

    pub(super) fn set_provisioning(&mut self, change: &SetPool, new: &Provisioning) -> ApplyResult {
        let name = &change.pool;
        self.check_provisioning(name, new)?;
        let mut events = self.set_pool(change)?;
        if !self.provisioned.contains_key(name) {
            let pool = ProvisionedPool {
                owner: self.new_owner(name),
                ..ProvisionedPool::default()
            };
            self.provisioned.insert(name.clone(), pool);
        }
        let pool = self.pools.get_mut(name);
        let old = pool.and_then(|pool| pool.provisioning.replace(new.clone()));
        if old.is_some_and(|old| !has_same_nodes(&old, new)) {
            self.resize_pool(name, 0);
        }
        self.resize_pool(name, new.max_nodes);
        for job in self.jobs_where(|_| true) {
            events.extend(self.reconcile_job(&job));
        }
        events.push(Event::JobsChanged { pool: name.clone() });
        Ok(events)
    }

    /// Derives a DNS label from a pool's name. The time and the audit log's hash tell installations apart.
    fn new_owner(&self, pool: &PoolName) -> String {
        let seed = format!("{pool} {} {}", self.time_us, self.audit_head);
        let hash = blake3::hash(seed.as_bytes()).to_hex();
        let prefix: String = pool.as_str().chars().take(MAX_PREFIX_CHARS).collect();
        // Kubernetes requires the name of a Service to start with a letter.
        let letter = if prefix.starts_with(char::is_alphabetic) {
            ""
        } else {
            "p"
        };
        format!(
            "{letter}{}-{:.8}",
            prefix.replace(['_', '.'], "-"),
            hash.as_str()
        )
    }

    /// Returns the number of a pool's nodes that are not retired.
    pub(super) fn node_count(&self, pool: &PoolName) -> u32 {
        self.node_types()
            .get(pool)
            .map_or(0, |types| types.values().sum())
    }

    pub(super) fn max_nodes(&self, pool: &PoolName) -> u32 {
        self.provisioning(pool)
            .map_or(0, |settings| settings.max_nodes)
    }

    /// Whether a provisioned pool has more nodes than its maximum, so that the next node to become free will leave.
    pub fn is_shrinking(&self, pool: &PoolName) -> bool {
        self.provisioning(pool)
            .is_some_and(|settings| self.node_count(pool) > settings.max_nodes)
    }

    /// Adds or removes placeholders until the pool has `count` nodes, or no placeholder is left.
    pub(super) fn resize_pool(&mut self, name: &PoolName, count: u32) {
        for _ in self.node_count(name)..count {
            self.add_placeholder(name);
        }
        while self.node_count(name) > count
            && let Some(pool) = self.provisioned.get_mut(name)
            && let Some(node) = pool.placeholders.pop_last()
        {
            self.retire_node(&node);
            self.nodes.remove(&node);
        }
    }

    pub(super) fn add_placeholder(&mut self, pool_name: &PoolName) -> Option<NodeName> {
        let settings = self.pools.get(pool_name)?.provisioning.as_ref()?;
        let pool = self.provisioned.get_mut(pool_name)?;
        pool.last_number += 1;
        let name = NodeName::new(&format!("{}-{}", pool.owner, pool.last_number)).ok()?;
        pool.placeholders.insert(name.clone());
        let device = |index| DeviceDescription {
            id: placeholder_device(index),
            index,
            model: settings.gpu_model.clone(),
            memory_mib: settings.gpu_memory_mib,
            simulated: false,
            wiring: DeviceTopology::default(),
        };
        let mut node = Node::new(NodeDescription {
            name: name.clone(),
            pool: pool_name.clone(),
            boot_id: String::new(),
            devices: (0..settings.shape.gpus).map(device).collect(),
            cpu_milli: settings.shape.cpu_milli,
            memory_mib: settings.shape.memory_mib,
            runtimes: ["docker", "process"].map(str::to_owned).into(),
            agent_version: String::new(),
            rack: None,
            gang_address: None,
            address: None,
        });
        node.provisioned = Some(Box::default());
        let description = node.description.clone();
        self.nodes.insert(name.clone(), node);
        self.reindex_node(&name);
        self.resolve_default_gpus(&description);
        self.update_share_ranges_for(&description);
        Some(name)
    }

    /// Takes a node without ranks out of its pool's capacity.
    pub(super) fn retire_node(&mut self, name: &NodeName) {
        if let Some(node) = self.nodes.get_mut(name)
            && let Some(provisioned) = &mut node.provisioned
            && let Some(pool) = self.provisioned.get_mut(&node.description.pool)
        {
            provisioned.is_retired = true;
            pool.removed_index = self.index;
            self.reindex_node(name);
        }
    }

    /// Removes a node without ranks, and everything with which its agent could connect.
    pub(super) fn remove_node(&mut self, name: &NodeName) -> Vec<Event> {
        self.retire_node(name);
        let Some(node) = self.nodes.remove(name) else {
            return Vec::new();
        };
        if node.has_agent() {
            self.meter_departure(name, node.lost_us.unwrap_or(self.time_us));
        }
        self.agents.remove(name);
        let cluster = &mut self.cluster;
        let holder = CredentialHolder::Agent { node: name.clone() };
        cluster.credentials.retain(|_, other| *other != holder);
        let joiner = Joiner::Agent { node: name.clone() };
        cluster
            .join_tokens
            .retain(|_, token| token.joiner != joiner);
        if let Some(ca) = &mut cluster.ca {
            ca.confirmed_us.remove(name);
        }
        let mut events = Vec::new();
        for key in node.unsent {
            events.extend(self.note_missing_uploads(key));
        }
        events.push(Event::NodeChanged { node: name.clone() });
        events
    }

    /// Stops using the names and jobs that log entries newer than a restored backup may have used.
    pub(crate) fn reset_provisioned_pools(&mut self, now_us: u64) {
        for first_node in self.jobs_where(|job| self.is_awaited(job)) {
            let due_us = self.time_us;
            if let Some(job) = self.job_mut(&first_node) {
                // The next tick requeues its run.
                (job.is_released, job.due_us) = (true, Some(due_us));
            }
        }
        for pool in self.provisioned.values_mut() {
            // No pool has used a name in every millisecond since 1970, or since an earlier restore.
            pool.last_number = pool.last_number.max(now_us / 1000);
        }
        for pool in self.provisioned.keys().cloned().collect::<Vec<_>>() {
            self.resize_pool(&pool, 0);
            self.resize_pool(&pool, self.max_nodes(&pool));
        }
    }
}

pub(super) fn placeholder_device(index: u32) -> DeviceId {
    DeviceId(format!("pending-{index}").into())
}

fn has_same_nodes(old: &Provisioning, new: &Provisioning) -> bool {
    (old.host, old.shape, &old.gpu_model, old.gpu_memory_mib)
        == (new.host, new.shape, &new.gpu_model, new.gpu_memory_mib)
}

fn check_limits(settings: &Provisioning) -> Result<(), Rejection> {
    let (shape, model) = (settings.shape, &settings.gpu_model);
    let has_gpus = shape.gpus > 0;
    let check = |value: u64, unit: &str, min: u64, max: u64| {
        ensure((min..=max).contains(&value), || {
            Rejection::invalid(format!("{value} {unit} is out of range"))
                .allowed(format!("{min} to {max}"))
        })
    };
    check(
        settings.max_nodes.into(),
        "nodes",
        0,
        MAX_PROVISIONED_NODES.into(),
    )?;
    check(shape.gpus.into(), "GPUs per node", 0, MAX_GPUS.into())?;
    check(shape.cpu_milli, "milli-CPUs per node", 1, MAX_CAPACITY)?;
    check(shape.memory_mib, "MiB per node", 1, MAX_CAPACITY)?;
    check(
        settings.gpu_memory_mib,
        "MiB per GPU",
        has_gpus.into(),
        MAX_CAPACITY,
    )?;
    ensure(settings.idle_timeout_ms <= MAX_IDLE_TIMEOUT_MS, || {
        let seconds = settings.idle_timeout_ms.div_ceil(1000);
        Rejection::invalid(format!("an idle timeout of {seconds} s is out of range"))
            .allowed("0 s to 24 h")
    })?;
    let is_name =
        model.len() <= MAX_MODEL_BYTES && model.bytes().all(|byte| byte.is_ascii_graphic());
    ensure(is_name && model.is_empty() != has_gpus, || {
        Rejection::invalid(format!("invalid GPU model {model:?}"))
            .allowed("a name such as A100-80G, or none if the shape has no GPUs")
    })
}
