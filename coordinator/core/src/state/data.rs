//! The fields of the state, their accessors and their encoding.

use super::derived::DerivedIndexes;
use super::event::Event;
use crate::access::Token;
use crate::arrays::Array;
use crate::budgets::Budgets;
use crate::cluster::Cluster;
use crate::costs::FinanceHistory;
use crate::deployments::Deployment;
use crate::fair_share;
use crate::models::ModelVersionCounter;
use crate::nodes::{BoundAgent, Node};
use crate::notifications::Notifications;
use crate::people::Roster;
use crate::pipelines::Pipelines;
use crate::queues::{Queues, RunHistory};
use crate::runs::Run;
use crate::schedules::Schedules;
use crate::secrets::Secrets;
use crate::sso::SsoDirectory;
use crate::support::Support;
use coordinator_admission::quotas::{Tenant, TenantTree};
use coordinator_admission::{AdmissionContext, Rejection, RejectionKind};
use platform_spec::{
    ArrayId, Epoch, ModelName, NodeName, OutboxRecord, Policy, Pool, PoolName, RunId, TenantName,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Everything whose loss or doubling would cost a GPU, money or an audit entry.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct State {
    /// Log index of the last entry applied.
    pub(crate) index: u64,
    /// Time of the last entry applied; it never goes back.
    pub(crate) time_us: u64,
    /// Id that the next run gets.
    pub(crate) next_run: u64,
    /// Epoch that the next attempt gets.
    pub(crate) next_epoch: u64,
    /// Feature level by whose rules entries are applied.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) rules: u32,
    /// Settings of the whole platform.
    pub(crate) policy: Policy,
    pub(crate) pools: BTreeMap<PoolName, Pool>,
    pub(crate) tenants: TenantTree,
    pub(crate) nodes: BTreeMap<NodeName, Node>,
    /// Every run, ended ones too.
    pub(crate) runs: BTreeMap<RunId, Run>,
    /// Runs that have not ended.
    pub(crate) live: BTreeSet<RunId>,
    #[serde(default)]
    pub(crate) budgets: Budgets,
    #[serde(default, skip_serializing_if = "FinanceHistory::is_empty")]
    pub(crate) finance_history: FinanceHistory,
    /// How long ended runs took, by which the duration of others is estimated.
    #[serde(default, skip_serializing_if = "RunHistory::is_empty")]
    pub(crate) history: RunHistory,
    /// What each tenant used lately, which counts for its place beyond quota.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) recent: fair_share::RecentUseByPool,
    #[serde(default)]
    pub(crate) arrays: BTreeMap<ArrayId, Array>,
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
    /// When each token was last used, by its id.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) token_uses: BTreeMap<String, u64>,
    /// The sign-on provider, and the people who have signed on.
    #[serde(default, skip_serializing_if = "SsoDirectory::is_empty")]
    pub(crate) directory: SsoDirectory,
    /// Sealed secrets of tenants.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) secrets: Secrets,
    /// Coordinators, join tokens and the credentials of both.
    #[serde(default)]
    pub(crate) cluster: Cluster,
    /// The agent to which each node's name is bound.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) agents: BTreeMap<NodeName, BoundAgent>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) deployments: BTreeMap<ModelName, Deployment>,
    /// The last version number that each model has got.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) models: BTreeMap<ModelName, ModelVersionCounter>,
    /// Log index at which the routes of served models last changed.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) routes_index: u64,
    /// Engineers and notes for the adoption report.
    #[serde(default, skip_serializing_if = "Roster::is_empty")]
    pub(crate) roster: Roster,
    /// Records that the tracking store has not acknowledged yet, oldest first.
    pub(crate) outbox: VecDeque<OutboxRecord>,
    /// Number of the newest outbox record.
    pub(crate) outbox_sequence: u64,
    /// Number of the newest audit entry.
    pub(crate) audit_sequence: u64,
    /// Hash of the newest audit entry, which the next one continues.
    pub(crate) audit_head: String,
    /// Answers to commands with an idempotency key.
    pub(crate) answered: BTreeMap<String, Vec<Event>>,
    /// When each answer was given, oldest first.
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
            policy: Policy::default(),
            pools: BTreeMap::from([(pool.name.clone(), pool)]),
            tenants: [tenant].into_iter().collect(),
            nodes: BTreeMap::new(),
            runs: BTreeMap::new(),
            live: BTreeSet::new(),
            budgets: Budgets::default(),
            finance_history: FinanceHistory::default(),
            history: RunHistory::default(),
            recent: BTreeMap::new(),
            arrays: BTreeMap::new(),
            pipelines: Pipelines::default(),
            support: Support::default(),
            schedules: BTreeMap::new(),
            notifications: Notifications::default(),
            tokens: BTreeMap::new(),
            token_uses: BTreeMap::new(),
            directory: SsoDirectory::default(),
            secrets: BTreeMap::new(),
            cluster: Cluster::default(),
            agents: BTreeMap::new(),
            deployments: BTreeMap::new(),
            models: BTreeMap::new(),
            routes_index: 0,
            roster: Roster::default(),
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
    /// Reads what is stored, then computes what is derived from it.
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
    /// Index of the last entry applied.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Time of the last entry applied: never goes back.
    pub fn time_us(&self) -> u64 {
        self.time_us
    }

    /// Policy in force.
    pub fn policy(&self) -> &Policy {
        &self.policy
    }

    /// Pools by name.
    pub fn pools(&self) -> &BTreeMap<PoolName, Pool> {
        &self.pools
    }

    /// Tenants by name.
    pub fn tenants(&self) -> &TenantTree {
        &self.tenants
    }

    /// Nodes by name.
    pub fn nodes(&self) -> &BTreeMap<NodeName, Node> {
        &self.nodes
    }

    /// Every run, ended ones too.
    pub fn runs(&self) -> &BTreeMap<RunId, Run> {
        &self.runs
    }

    /// Runs that have not ended.
    pub fn live(&self) -> &BTreeSet<RunId> {
        &self.live
    }

    /// The runs that wait, by pool and tenant.
    pub fn queues(&self) -> &Queues {
        &self.derived.queues
    }

    /// What ended runs took.
    pub fn history(&self) -> &RunHistory {
        &self.history
    }

    /// Runs whose last attempt is alive.
    pub fn active_runs(&self) -> impl Iterator<Item = &Run> {
        self.derived
            .active
            .iter()
            .filter_map(|id| self.runs.get(id))
    }

    /// Waiting runs for which others were stopped, first submitted first.
    pub fn preemptors(&self) -> impl Iterator<Item = &Run> {
        self.derived
            .preemptors
            .iter()
            .filter_map(|id| self.runs.get(id))
    }

    /// Runs whose last attempt is alive and told to stop.
    pub fn stopping_runs(&self) -> impl Iterator<Item = &Run> {
        self.derived
            .stopping
            .iter()
            .filter_map(|id| self.runs.get(id))
    }

    /// Runs of a pool that may be preempted and that nobody has told to stop.
    pub fn preemptible_runs(
        &self,
        pool: &PoolName,
    ) -> Option<&BTreeMap<TenantName, BTreeSet<(i32, RunId)>>> {
        self.derived.preemptible.get(pool)
    }

    /// A copy to try things on: without what is over, what is answered and what is on its way to the
    /// books, so that it is as small as what can still change.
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
            live: self.live.clone(),
            budgets: self.budgets.clone(),
            finance_history: FinanceHistory::default(),
            derived: self.derived.clone(),
            history: RunHistory::default(),
            recent: self.recent.clone(),
            arrays: self.arrays.clone(),
            pipelines: Pipelines::default(),
            support: Support::default(),
            schedules: BTreeMap::new(),
            notifications: Notifications::default(),
            tokens: BTreeMap::new(),
            token_uses: BTreeMap::new(),
            directory: SsoDirectory::default(),
            secrets: BTreeMap::new(),
            cluster: Cluster::default(),
            agents: BTreeMap::new(),
            deployments: self.deployments.clone(),
            models: BTreeMap::new(),
            roster: Roster::default(),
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

    /// Sequence of the newest outbox record ever made.
    pub fn outbox_sequence(&self) -> u64 {
        self.outbox_sequence
    }

    /// Hash of the newest audit entry.
    pub fn audit_head(&self) -> &str {
        &self.audit_head
    }

    /// Highest epoch granted so far.
    pub fn highest_epoch(&self) -> Epoch {
        Epoch(self.next_epoch - 1)
    }

    /// What admission may look at, for a tenant.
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
            policy: &self.policy,
            pools: &self.pools,
            shapes: self.node_types(),
            tenants: &self.tenants,
            tenant,
            role: None,
        })
    }

    /// BLAKE3 of the whole state: equal on every replica at the same index (I11).
    pub fn digest(&self) -> [u8; 32] {
        // Gathered first: the encoder writes a few bytes at a time, for each of which the hasher has a price.
        let mut writer = std::io::BufWriter::with_capacity(64 * 1024, blake3::Hasher::new());
        self.write(&mut writer)
            .expect("the state is always serializable");
        let hasher = writer.into_inner().expect("writes to a hasher cannot fail");
        *hasher.finalize().as_bytes()
    }

    /// Writes the state as `MessagePack` with named fields. The writer is a trait object so that the serde code, which is
    /// large, is compiled once and not for each caller's writer type.
    ///
    /// # Errors
    ///
    /// The writer failed.
    #[inline(never)]
    pub fn write(&self, writer: &mut dyn std::io::Write) -> Result<(), rmp_serde::encode::Error> {
        rmp_serde::encode::write_named(writer, self)
    }

    /// Reads what [`State::write`] wrote.
    ///
    /// # Errors
    ///
    /// The input is not a state, or is truncated.
    #[inline(never)]
    pub fn read(reader: &mut dyn std::io::Read) -> Result<Self, rmp_serde::decode::Error> {
        rmp_serde::from_read(reader)
    }
}
