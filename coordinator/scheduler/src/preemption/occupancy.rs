//! A compact table of the preemptible runs on each node, cached between plans.
//!
//! Most searches in a busy pool find no victims. The table detects this without state lookups, and narrows the other
//! searches to the few nodes worth an exact check.

use coordinator_core::nodes::Node;
use coordinator_core::queues::LevelSchedule;
use coordinator_core::runs::Run;
use coordinator_core::state::State;
use platform_spec::{NodeName, PoolName, RunId, TenantName};
use std::collections::{BTreeMap, BTreeSet};

/// The preemptible runs of one pool, refreshed on demand.
#[derive(Default)]
pub struct Occupancy {
    /// Log index of the last refresh, if any.
    index: Option<u64>,
    rows: Vec<NodeRow>,
    row_of: BTreeMap<NodeName, usize>,
    tenant_index: BTreeMap<TenantName, usize>,
    /// For each tenant index, the rows in which the tenant has preemptible runs.
    rows_of_tenant: Vec<BTreeSet<usize>>,
}

/// The available and preemptible capacity of one node.
pub struct NodeRow {
    pub node: NodeName,
    /// Milli-GPUs that are idle or held by stopping runs.
    pub available_milli: u64,
    pub occupants: Vec<Occupant>,
}

/// A preemptible run on one node.
pub struct Occupant {
    pub run: RunId,
    /// The tenant's [`Occupancy::tenant_index`].
    pub tenant: usize,
    pub priority: i32,
    /// Milli-GPUs held on this node.
    pub local_milli: u64,
    /// Milli-GPUs held across all nodes.
    pub held_milli: u64,
    pub progression: LevelSchedule,
}

impl Occupancy {
    /// Reloads the rows of the nodes that have changed since the last call.
    pub fn refresh(&mut self, state: &State, pool: &PoolName) {
        let Some(index) = self.index.replace(state.index()) else {
            for node in state.nodes().values() {
                self.load_node(state, pool, node);
            }
            return;
        };
        // A rank's exit changes the GPU total of its multi-node run, so also reload that run's other nodes.
        let mut gangs = BTreeSet::new();
        let mut changed = BTreeSet::new();
        for node in state.nodes_changed_after(index) {
            let name = &node.description.name;
            let before = self.row_of.get(name).map(|row| &self.rows[*row].occupants);
            let is_gang = |occupant: &&Occupant| occupant.held_milli > occupant.local_milli;
            gangs.extend(before.into_iter().flatten().filter(is_gang).map(|o| o.run));
            changed.insert(name);
        }
        let gangs = gangs.iter().filter_map(|run| state.runs().get(run));
        changed.extend(gangs.flat_map(Run::live_ranks).map(|member| &member.node));
        for node in changed
            .into_iter()
            .filter_map(|name| state.nodes().get(name))
        {
            self.load_node(state, pool, node);
        }
    }

    fn load_node(&mut self, state: &State, pool: &PoolName, node: &Node) {
        let name = &node.description.name;
        let is_usable = node.is_ready() && node.description.pool == *pool;
        let position = match self.row_of.get(name) {
            Some(position) => *position,
            None if is_usable => self.add_row(name),
            None => return,
        };
        let mut occupants = std::mem::take(&mut self.rows[position].occupants);
        for occupant in occupants.drain(..) {
            self.rows_of_tenant[occupant.tenant].remove(&position);
        }
        let idle = node.devices.iter().map(|grants| grants.idle_milli());
        let mut available_milli = idle.map(u64::from).sum();
        for key in node.members.iter().filter(|_| is_usable) {
            let Some(run) = state.runs().get(&key.run) else {
                continue;
            };
            let grants = node.devices.iter().filter_map(|d| d.holders.get(key));
            let local_milli: u64 = grants.map(|grant| u64::from(grant.share_milli)).sum();
            if run.stop_reason().is_some() {
                available_milli += local_milli;
            } else if let Some(progression) =
                LevelSchedule::of(run).filter(|_| run.can_be_preempted())
            {
                let tenant = self.intern_tenant(&run.tenant);
                self.rows_of_tenant[tenant].insert(position);
                occupants.push(Occupant {
                    run: run.id,
                    tenant,
                    priority: run.spec.effective_priority(),
                    local_milli,
                    held_milli: run.held_milli(),
                    progression,
                });
            }
        }
        let row = &mut self.rows[position];
        (row.available_milli, row.occupants) = (available_milli, occupants);
    }

    fn add_row(&mut self, node: &NodeName) -> usize {
        self.row_of.insert(node.clone(), self.rows.len());
        self.rows.push(NodeRow {
            node: node.clone(),
            available_milli: 0,
            occupants: Vec::new(),
        });
        self.rows.len() - 1
    }

    fn intern_tenant(&mut self, tenant: &TenantName) -> usize {
        self.tenant_index(tenant).unwrap_or_else(|| {
            let number = self.tenant_count();
            self.tenant_index.insert(tenant.clone(), number);
            self.rows_of_tenant.push(BTreeSet::new());
            number
        })
    }

    /// Returns the tenant's index, or `None` if it has never had a preemptible run in this pool.
    pub fn tenant_index(&self, tenant: &TenantName) -> Option<usize> {
        self.tenant_index.get(tenant).copied()
    }

    pub fn tenant_count(&self) -> usize {
        self.rows_of_tenant.len()
    }

    /// Returns the rows of `nodes` and the rows with runs of `tenants`, without duplicates.
    pub fn rows<'n>(
        &self,
        nodes: impl Iterator<Item = &'n NodeName>,
        tenants: impl Iterator<Item = usize>,
    ) -> impl Iterator<Item = &NodeRow> {
        let mut is_listed = vec![false; self.rows.len()];
        let named = nodes.filter_map(|node| self.row_of.get(node));
        let mut positions = Vec::new();
        for position in named.chain(tenants.flat_map(|tenant| &self.rows_of_tenant[tenant])) {
            if !std::mem::replace(&mut is_listed[*position], true) {
                positions.push(*position);
            }
        }
        positions.into_iter().map(|position| &self.rows[position])
    }
}
