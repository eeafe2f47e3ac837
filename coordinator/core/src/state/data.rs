//! Defines the coordinator's replicated state, with its accessors and its encoding.

use super::derived::DerivedIndexes;
use super::event::Event;
use crate::access::Token;
use crate::archive::ArchiveSummary;
use crate::arrays::Array;
use crate::budgets::Budgets;
use crate::cluster::Cluster;
use crate::costs::{FinanceHistory, NodeMeter};
use crate::deletion::Deletions;
use crate::deployments::{Deployment, ReplicaMoves};
use crate::fair_share;
use crate::models::ModelVersionCounter;
use crate::nodes::{BoundAgent, Node};
use crate::notifications::Notifications;
use crate::people::Roster;
use crate::pipelines::Pipelines;
use crate::provisioning::ProvisionedPool;
use crate::queues::{Queues, RunHistory};
use crate::reservations::AdvanceReservation;
use crate::runs::Run;
use crate::schedules::Schedules;
use crate::secrets::Secrets;
use crate::sso::SsoDirectory;
use crate::support::Support;
use crate::workspaces::Workspace;
use coordinator_admission::quotas::{Tenant, TenantTree};
use coordinator_admission::{AdmissionContext, Rejection, RejectionKind};
use platform_spec::storage::StorageState;
use platform_spec::volumes::Volume;
use platform_spec::{
    ArrayId, Epoch, ModelName, NodeName, OutboxRecord, Policy, Pool, PoolName, RunId, TenantName,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The replicated state: all data whose loss or duplication would corrupt GPU allocation, billing or auditing.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct State {
    /// Log index of the last entry applied.
    pub(crate) index: u64,
    /// Time of the last applied entry. Monotonic.
    pub(crate) time_us: u64,
    pub(crate) next_run: u64,
    pub(crate) next_epoch: u64,
    /// The cluster's feature level: the version of the rules by which log entries are applied.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) rules: u32,
    /// Whether `platform demo` generated this state. No command changes it.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub is_sample_data: bool,
    pub(crate) policy: Policy,
    pub(crate) pools: BTreeMap<PoolName, Pool>,
    pub(crate) tenants: TenantTree,
    pub(crate) nodes: BTreeMap<NodeName, Node>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) provisioned: BTreeMap<PoolName, ProvisionedPool>,
    /// All runs that are not archived, including ended ones.
    pub(crate) runs: BTreeMap<RunId, Run>,
    /// Runs that have not ended.
    pub(crate) live: BTreeSet<RunId>,
    #[serde(default)]
    pub(crate) budgets: Budgets,
    #[serde(default, skip_serializing_if = "FinanceHistory::is_empty")]
    pub(crate) finance_history: FinanceHistory,
    /// The overhead of each provisioned node, until its job has ended.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) meters: BTreeMap<NodeName, NodeMeter>,
    /// Durations of ended runs, used to predict the duration of new ones.
    #[serde(default, skip_serializing_if = "RunHistory::is_empty")]
    pub(crate) history: RunHistory,
    /// Each tenant's recent GPU use, which decides the order in which tenants get GPUs beyond their quotas.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) recent: fair_share::RecentUseByPool,
    /// Each person's latest starts, in tenants with fair share among users.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) user_starts: fair_share::UserStarts,
    #[serde(default)]
    pub(crate) arrays: BTreeMap<ArrayId, Array>,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) archive: ArchiveSummary,
    #[serde(default, skip_serializing_if = "Pipelines::is_empty")]
    pub(crate) pipelines: Pipelines,
    #[serde(default, skip_serializing_if = "Support::is_empty")]
    pub(crate) support: Support,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) schedules: Schedules,
    #[serde(default, skip_serializing_if = "Notifications::is_empty")]
    pub(crate) notifications: Notifications,
    /// Tokens by the hash of their secret.
    pub(crate) tokens: BTreeMap<String, Token>,
    /// Time of last use, by token id.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) token_uses: BTreeMap<String, u64>,
    #[serde(default, skip_serializing_if = "SsoDirectory::is_empty")]
    pub(crate) directory: SsoDirectory,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) secrets: Secrets,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) volumes: BTreeMap<String, Volume>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) reservations: BTreeMap<String, AdvanceReservation>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) workspaces: BTreeMap<u64, Workspace>,
    /// Coordinators, join tokens and credentials.
    #[serde(default)]
    pub(crate) cluster: Cluster,
    /// The agent to which each node's name is bound.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) agents: BTreeMap<NodeName, BoundAgent>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) deployments: BTreeMap<ModelName, Deployment>,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) replica_moves: ReplicaMoves,
    /// Latest version number assigned to each model.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) models: BTreeMap<ModelName, ModelVersionCounter>,
    /// Log index at which the routes of served models last changed.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) routes_index: u64,
    /// Engineers and notes for the adoption report.
    #[serde(default, skip_serializing_if = "Roster::is_empty")]
    pub(crate) roster: Roster,
    #[serde(default, skip_serializing_if = "StorageState::is_empty")]
    pub(crate) storage: StorageState,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) deletions: Deletions,
    /// Records that the tracking store has not acknowledged yet, oldest first.
    pub(crate) outbox: VecDeque<OutboxRecord>,
    /// Sequence number of the newest outbox record.
    pub(crate) outbox_sequence: u64,
    pub(crate) audit_sequence: u64,
    pub(crate) audit_head: String,
    /// Cached responses by actor and idempotency key.
    pub(crate) answered: BTreeMap<String, Vec<Event>>,
    /// Insertion time and key of each cached response, oldest first.
    pub(crate) answered_order: VecDeque<(u64, String)>,
    /// Not stored: computed from the fields above.
    #[serde(skip)]
    pub(crate) derived: DerivedIndexes,
}

impl Default for State {
    fn default() -> Self {
        let pool = Pool {
            description: "the first pool".to_owned(),
            ..Pool::new(PoolName::default_pool())
        };
        let tenant = Tenant::new(TenantName::default_tenant(), 0);
        Self {
            index: 0,
            time_us: 0,
            next_run: 1,
            next_epoch: 1,
            rules: 0,
            is_sample_data: false,
            policy: Policy::default(),
            pools: BTreeMap::from([(pool.name.clone(), pool)]),
            tenants: [tenant].into_iter().collect(),
            nodes: BTreeMap::new(),
            provisioned: BTreeMap::new(),
            runs: BTreeMap::new(),
            live: BTreeSet::new(),
            budgets: Budgets::default(),
            meters: BTreeMap::new(),
            finance_history: FinanceHistory::default(),
            history: RunHistory::default(),
            recent: BTreeMap::new(),
            user_starts: BTreeMap::new(),
            arrays: BTreeMap::new(),
            archive: ArchiveSummary::default(),
            pipelines: Pipelines::default(),
            support: Support::default(),
            schedules: BTreeMap::new(),
            notifications: Notifications::default(),
            tokens: BTreeMap::new(),
            token_uses: BTreeMap::new(),
            directory: SsoDirectory::default(),
            secrets: BTreeMap::new(),
            volumes: BTreeMap::new(),
            reservations: BTreeMap::new(),
            workspaces: BTreeMap::new(),
            cluster: Cluster::default(),
            agents: BTreeMap::new(),
            deployments: BTreeMap::new(),
            replica_moves: ReplicaMoves::default(),
            models: BTreeMap::new(),
            routes_index: 0,
            roster: Roster::default(),
            storage: StorageState::default(),
            deletions: Deletions::default(),
            outbox: VecDeque::new(),
            outbox_sequence: 0,
            audit_sequence: 0,
            audit_head: String::new(),
            answered: BTreeMap::new(),
            answered_order: VecDeque::new(),
            derived: DerivedIndexes::default(),
        }
    }
}

impl Serialize for State {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Self::serialize(self, serializer)
    }
}

impl<'de> Deserialize<'de> for State {
    /// Decodes the stored fields, then rebuilds the derived indexes.
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut state = Self::deserialize(deserializer)?;
        state.reindex();
        Ok(state)
    }
}

fn is_zero<T: Default + PartialEq>(number: &T) -> bool {
    *number == T::default()
}

impl State {
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Time of the last applied entry. Monotonic.
    pub fn time_us(&self) -> u64 {
        self.time_us
    }

    pub fn policy(&self) -> &Policy {
        &self.policy
    }

    pub fn pools(&self) -> &BTreeMap<PoolName, Pool> {
        &self.pools
    }

    pub fn tenants(&self) -> &TenantTree {
        &self.tenants
    }

    pub fn nodes(&self) -> &BTreeMap<NodeName, Node> {
        &self.nodes
    }

    /// All runs that are not archived, including ended ones.
    pub fn runs(&self) -> &BTreeMap<RunId, Run> {
        &self.runs
    }

    /// Runs that have not ended.
    pub fn live(&self) -> &BTreeSet<RunId> {
        &self.live
    }

    pub fn queues(&self) -> &Queues {
        &self.derived.queues
    }

    pub fn history(&self) -> &RunHistory {
        &self.history
    }

    /// Runs whose latest attempt has been placed on nodes and has not ended.
    pub fn active_runs(&self) -> impl Iterator<Item = &Run> {
        self.derived
            .active
            .iter()
            .filter_map(|id| self.runs.get(id))
    }

    /// Queued runs that have preempted other runs, in submission order.
    pub fn preemptors(&self) -> impl Iterator<Item = &Run> {
        self.derived
            .preemptors
            .iter()
            .filter_map(|id| self.runs.get(id))
    }

    /// Active runs that have been asked to stop.
    pub fn stopping_runs(&self) -> impl Iterator<Item = &Run> {
        self.derived
            .stopping
            .iter()
            .filter_map(|id| self.runs.get(id))
    }

    /// Preemptible runs in a pool that are not already stopping.
    pub fn preemptible_runs(
        &self,
        pool: &PoolName,
    ) -> Option<&BTreeMap<TenantName, BTreeSet<(i32, RunId)>>> {
        self.derived.preemptible.get(pool)
    }

    /// Returns a small copy for simulations. It omits ended runs, cached responses and the outbox.
    pub fn live_copy(&self) -> Self {
        Self {
            runs: self
                .live
                .iter()
                .filter_map(|id| Some((*id, self.runs.get(id)?.clone())))
                .collect(),
            outbox: VecDeque::new(),
            answered: BTreeMap::new(),
            answered_order: VecDeque::new(),
            policy: self.policy.clone(),
            pools: self.pools.clone(),
            tenants: self.tenants.clone(),
            nodes: self.nodes.clone(),
            provisioned: self.provisioned.clone(),
            live: self.live.clone(),
            budgets: self.budgets.clone(),
            meters: self.meters.clone(),
            finance_history: FinanceHistory::default(),
            derived: self.derived.clone(),
            history: RunHistory::default(),
            recent: self.recent.clone(),
            user_starts: self.user_starts.clone(),
            arrays: self.arrays.clone(),
            archive: ArchiveSummary::default(),
            pipelines: Pipelines::default(),
            support: Support::default(),
            schedules: BTreeMap::new(),
            notifications: Notifications::default(),
            tokens: BTreeMap::new(),
            token_uses: BTreeMap::new(),
            directory: SsoDirectory::default(),
            secrets: BTreeMap::new(),
            volumes: self.volumes.clone(),
            reservations: self.reservations.clone(),
            workspaces: BTreeMap::new(),
            cluster: Cluster::default(),
            agents: BTreeMap::new(),
            deployments: self.deployments.clone(),
            replica_moves: self.replica_moves.clone(),
            models: BTreeMap::new(),
            roster: Roster::default(),
            storage: StorageState::default(),
            deletions: Deletions::default(),
            audit_head: self.audit_head.clone(),
            ..*self
        }
    }

    /// Tokens by the hash of their secret.
    pub fn tokens(&self) -> &BTreeMap<String, Token> {
        &self.tokens
    }

    /// Records that the tracking store has not acknowledged yet, oldest first.
    pub fn outbox(&self) -> &VecDeque<OutboxRecord> {
        &self.outbox
    }

    /// Sequence number of the newest record for the tracking store, whether or not the store has acknowledged it.
    pub fn outbox_sequence(&self) -> u64 {
        self.outbox_sequence
    }

    pub fn audit_head(&self) -> &str {
        &self.audit_head
    }

    /// Returns the highest epoch issued so far. Epochs are increasing numbers that tell newer attempts from older.
    pub fn highest_epoch(&self) -> Epoch {
        Epoch(self.next_epoch - 1)
    }

    /// Returns the inputs for admitting a tenant's runs, or a rejection if the tenant does not exist.
    pub fn admission_context(
        &self,
        tenant: &TenantName,
    ) -> Result<AdmissionContext<'_>, Rejection> {
        let Some(tenant) = self.tenants.get(tenant) else {
            return Err(Rejection::new(
                RejectionKind::NotFound,
                format!("tenant {:?} does not exist", tenant.as_str()),
            )
            .allowed(
                self.tenants
                    .keys()
                    .map(TenantName::as_str)
                    .collect::<Vec<_>>()
                    .join(", "),
            )
            .hint("see the tenants with: platform tenants list"));
        };
        Ok(AdmissionContext {
            rules: self.rules,
            policy: &self.policy,
            pools: &self.pools,
            shapes: self.node_types(),
            volumes: &self.volumes,
            tenants: &self.tenants,
            tenant,
            role: None,
        })
    }

    /// Returns the state's BLAKE3 hash, which is equal on all coordinators at the same log index (invariant I11).
    ///
    /// It is inline so that this optimised crate does not compile the encoder. Callers share that of `replica::codec`.
    #[inline]
    pub fn digest(&self) -> [u8; 32] {
        // Buffer the encoder's many small writes, because each hasher update has a fixed cost.
        let mut writer = std::io::BufWriter::with_capacity(64 * 1024, blake3::Hasher::new());
        rmp_serde::encode::write_named(&mut writer as &mut dyn std::io::Write, self)
            .expect("the state is always serializable");
        let hasher = writer.into_inner().expect("writes to a hasher cannot fail");
        *hasher.finalize().as_bytes()
    }
}
