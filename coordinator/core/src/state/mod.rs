//! The replicated state and the one function that changes it.
//!
//! [`State::apply`] is pure and total: the same entries give the same state on every replica, a
//! refused command gives [`Event::Rejected`], and asserts guard only our own invariants. Plans made
//! outside are rechecked here item by item, so a stale or wrong plan can never give a device twice.

mod accounts;
mod agents;
mod arrays;
mod budgets;
mod capacity;
mod caps;
mod cluster;
pub mod commands;
mod delegation;
mod dependencies;
mod deployments;
mod disconnects;
mod earlier_audit;
mod event;
mod finance;
mod first_node;
mod frame;
mod health;
mod history;
mod idleness;
mod index;
mod invariants;
mod jumps;
mod locality;
mod meters;
mod models;
mod nodes;
mod notifications;
mod order;
mod pipelines;
mod placement;
mod preemption;
mod prices;
mod queues;
mod recent;
mod rehearsal;
mod reports;
mod runs;
mod schedules;
mod secrets;
mod settings;
mod sign_on;
mod stalls;
mod supposed;
mod tenants;
mod timers;
mod unsent;

pub use crate::model::QueuePlace;
pub use accounts::run_ledger_rows;
pub use arrays::ArrayLine;
pub use budgets::{BudgetAccount, Budgets};
pub use commands::{
    Command, DeviceUse, Entry, IdleStretch, MemberPlacement, MemberReport, ParentChange, Placement,
    Preemption, QuotaChange,
};
pub use dependencies::{Followers, MOST_DEPENDENCIES};
pub use deployments::unknown_deployment;
pub use event::Event;
pub use health::BY_OPERATOR;
pub use history::RunHistory;
pub use index::Stoppable;
pub use invariants::Violation;
pub use locality::{LONGEST_IMAGE_BYTES, MOST_IMAGES};
pub use meters::ways_among;
pub use nodes::unknown_node;
pub use notifications::Notifications;
pub use pipelines::Pipelines;
pub use placement::RecordingRight;
pub use queues::{Filed, Lines, Queues, Shape};
pub use rehearsal::Rehearsed;
pub use reports::failed_launches_in_words;
pub use schedules::{Alert, ScheduleKey};
pub use secrets::{GivenSecrets, MOST_SECRETS_OF_A_RUN};
pub use tenants::LineUse;

use crate::model::{
    Array, ArrayId, BoundAgent, Cluster, Deployment, Epoch, FinanceHistory, ModelName, Node,
    NodeName, OutboxRecord, Policy, Pool, PoolName, Roster, Run, RunId, Tenant, TenantName,
    TenantTree, Token, without_tenant,
};
use crate::policy::{Refusal, RefusalKind, Surroundings};
use index::Derived;
use models::NumberedModel;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// How long a repeated idempotency key gives the first answer: a client retries for minutes, an
/// offline one for hours.
pub const IDEMPOTENCY_WINDOW_US: u64 = 24 * 3_600 * 1_000_000;

/// Everything whose loss or doubling would cost a GPU, money or an audit entry.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct State {
    /// Log index of the last entry applied.
    index: u64,
    /// Time of the last entry applied; it never goes back.
    time_us: u64,
    /// Id that the next run gets.
    next_run: u64,
    /// Epoch that the next attempt gets.
    next_epoch: u64,
    /// Feature level by whose rules entries are applied.
    #[serde(default, skip_serializing_if = "is_zero")]
    rules: u32,
    /// Settings of the whole platform.
    policy: Policy,
    pools: BTreeMap<PoolName, Pool>,
    tenants: TenantTree,
    nodes: BTreeMap<NodeName, Node>,
    /// Every run, ended ones too.
    runs: BTreeMap<RunId, Run>,
    /// Runs that have not ended.
    live: BTreeSet<RunId>,
    #[serde(default)]
    budgets: Budgets,
    #[serde(default, skip_serializing_if = "FinanceHistory::is_empty")]
    finance_history: FinanceHistory,
    /// How long ended runs took, by which the duration of others is estimated.
    #[serde(default, skip_serializing_if = "RunHistory::is_empty")]
    history: RunHistory,
    /// What each tenant used lately, which counts for its place beyond quota.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    recent: recent::Recent,
    #[serde(default)]
    arrays: BTreeMap<ArrayId, Array>,
    #[serde(default, skip_serializing_if = "Pipelines::is_empty")]
    pipelines: Pipelines,
    #[serde(default, skip_serializing_if = "commands::Support::is_empty")]
    support: commands::Support,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    schedules: schedules::Schedules,
    #[serde(default, skip_serializing_if = "Notifications::is_empty")]
    notifications: Notifications,
    /// Tokens by the hash of their secret.
    tokens: BTreeMap<String, Token>,
    /// When each token was last used, by its id.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    token_uses: BTreeMap<String, u64>,
    /// The sign-on provider, and the people who have signed on.
    #[serde(default, skip_serializing_if = "sign_on::Directory::is_empty")]
    directory: sign_on::Directory,
    /// Sealed secrets of tenants.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    secrets: secrets::Secrets,
    /// Coordinators, join tokens and the credentials of both.
    #[serde(default)]
    cluster: Cluster,
    /// The agent to which each node's name is bound.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    agents: BTreeMap<NodeName, BoundAgent>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    deployments: BTreeMap<ModelName, Deployment>,
    /// The last version number that each model has got.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    models: BTreeMap<ModelName, NumberedModel>,
    /// Log index at which the routes of served models last changed.
    #[serde(default, skip_serializing_if = "is_zero")]
    routes_index: u64,
    /// Engineers and notes for the adoption report.
    #[serde(default, skip_serializing_if = "Roster::is_empty")]
    roster: Roster,
    /// Records that the tracking store has not acknowledged yet, oldest first.
    outbox: VecDeque<OutboxRecord>,
    /// Number of the newest outbox record.
    outbox_sequence: u64,
    /// Number of the newest audit entry.
    audit_sequence: u64,
    /// Hash of the newest audit entry, which the next one continues.
    audit_head: String,
    /// Answers to commands with an idempotency key.
    answered: BTreeMap<String, Vec<Event>>,
    /// When each answer was given, oldest first.
    answered_order: VecDeque<(u64, String)>,
    /// Not stored: computed from the fields above.
    #[serde(skip)]
    derived: Derived,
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
            support: commands::Support::default(),
            schedules: BTreeMap::new(),
            notifications: Notifications::default(),
            tokens: BTreeMap::new(),
            token_uses: BTreeMap::new(),
            directory: sign_on::Directory::default(),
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
            derived: Derived::default(),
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

/// The outcome of one command's handler: events, or nothing changed and why.
type Outcome = Result<Vec<Event>, Refusal>;

impl State {
    /// Applies the log entry at `index`. Pure and total.
    pub fn apply(&mut self, index: u64, entry: &Entry) -> Vec<Event> {
        self.index = index;
        self.time_us = self.time_us.max(entry.stamp_us);
        self.bring_prices_into_effect();
        self.settle_budgets(self.time_us);
        self.release_held();
        self.forget_old_answers();
        self.pass_age_bounds();
        let key_of = |actor: &str| {
            let key = entry.idempotency_key.as_ref()?;
            Some(format!("{actor}\n{key}"))
        };
        let key = key_of(&entry.actor);
        // What was asked first before actors named their tenant was answered under the shorter name.
        let mut keys = [key.clone(), key_of(without_tenant(&entry.actor))]
            .into_iter()
            .flatten();
        if let Some(answer) = keys.find_map(|key| self.answered.get(&key)) {
            return answer.clone();
        }
        let command = &entry.command;
        let record = self.audits_records().then(|| command.record(self));
        match command.apply(self, &entry.actor) {
            Err(refusal) => vec![Event::Rejected { refusal }],
            Ok(mut events) => {
                self.follow_pipelines(&mut events);
                self.follow_runs(&mut events);
                self.notify_of_ends(&events);
                self.follow_finance(&events);
                if events.iter().any(Event::is_change) {
                    let detail = record.map_or_else(
                        || earlier_audit::detail(command),
                        commands::Record::into_text,
                    );
                    let subject = command.subject(&events);
                    self.push_audit(&entry.actor, command.action(), subject, detail);
                }
                if let Some(key) = key {
                    self.answered_order.push_back((self.time_us, key.clone()));
                    self.answered.insert(key, events.clone());
                }
                events
            }
        }
    }

    fn forget_old_answers(&mut self) {
        while let Some((at_us, _)) = self.answered_order.front()
            && at_us.saturating_add(IDEMPOTENCY_WINDOW_US) < self.time_us
        {
            if let Some((_, key)) = self.answered_order.pop_front() {
                self.answered.remove(&key);
            }
        }
    }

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
    pub fn claimants(&self) -> impl Iterator<Item = &Run> {
        self.derived
            .claimants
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
    pub fn stoppable(
        &self,
        pool: &PoolName,
    ) -> Option<&BTreeMap<TenantName, BTreeSet<(i32, RunId)>>> {
        self.derived.stoppable.get(pool)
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
            support: commands::Support::default(),
            schedules: BTreeMap::new(),
            notifications: Notifications::default(),
            tokens: BTreeMap::new(),
            token_uses: BTreeMap::new(),
            directory: sign_on::Directory::default(),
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
    pub fn surroundings(&self, tenant: &TenantName) -> Result<Surroundings<'_>, Refusal> {
        let Some(tenant) = self.tenants.get(tenant) else {
            return Err(Refusal::new(
                RefusalKind::NotFound,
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
        Ok(Surroundings {
            policy: &self.policy,
            pools: &self.pools,
            makes: self.makes(),
            tenants: &self.tenants,
            tenant,
            role: None,
        })
    }

    /// BLAKE3 of the whole state: equal on every replica at the same index (I11).
    pub fn digest(&self) -> [u8; 32] {
        // Gathered first: the encoder writes a few bytes at a time, for each of which the hasher has a price.
        let mut gathered = std::io::BufWriter::with_capacity(64 * 1024, blake3::Hasher::new());
        self.write(&mut gathered)
            .expect("a state of maps, numbers and text always encodes");
        let hasher = gathered.into_inner().expect("a hasher takes everything");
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
