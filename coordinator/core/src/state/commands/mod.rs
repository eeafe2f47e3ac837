//! What may be asked of the state. Each command stands in one place: what it carries, which coordinators understand
//! it, how it is applied, and what the audit says of it. [`Event`]s say what happened.
//!
//! To add one, write it beside its like, and name it in `commands!` below with its action in the audit. Its name and fields
//! are stored in the log, so neither may change, and a new field needs a default.

mod access;
mod arrays;
mod cluster;
mod deployments;
mod health;
mod nodes;
mod notifications;
mod outbox;
mod pipelines;
mod plans;
mod record;
mod reports;
mod roster;
mod runs;
mod schedules;
mod settings;
mod sign_on;
mod starts;
mod support;
mod tenants;
mod tracking;

pub use access::*;
pub use arrays::*;
pub use cluster::*;
pub use deployments::*;
pub use health::*;
pub use nodes::*;
pub use notifications::*;
pub use outbox::*;
pub use pipelines::*;
pub use plans::*;
pub use record::Record;
pub use reports::*;
pub use roster::*;
pub use runs::*;
pub use schedules::*;
pub use settings::*;
pub use sign_on::*;
pub use starts::*;
pub use support::*;
pub use tenants::*;
pub use tracking::*;

use super::{Event, Outcome, State};
use crate::model::{ModelName, Role, TenantName, UserName, WorkloadSpec};
use record::changes;
use serde::{Deserialize, Serialize};

/// One entry of the log: who asked for what, when.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Entry {
    /// The leader's clock when it proposed. `apply` takes the larger of this and the last.
    pub stamp_us: u64,
    /// Who: `user:ana@nlp`, `agent:node-1`, `leader`.
    pub actor: String,
    /// The same key gives the same answer, done once.
    pub idempotency_key: Option<String>,
    /// What.
    pub command: Command,
}

/// What each command is, beside what it carries.
trait Applied {
    /// What every coordinator has to support before the command may stand in their log.
    fn feature_level(&self) -> u32 {
        1
    }

    /// Checks the command against the state, and changes the state unless the command is refused.
    fn apply(&self, state: &mut State, actor: &str) -> Outcome;

    /// What an audit entry is about: `run-17`.
    fn subject(&self, events: &[Event]) -> String;

    /// What an auditor wants to know beside actor, action and subject, read before the command is applied. Never a
    /// secret: of a run's environment only the names.
    fn record(&self, _before: &State) -> Record {
        Record::default()
    }
}

macro_rules! commands {
    ($($name:ident($command:ident) = $action:literal,)*) => {
        /// What may be asked.
        #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
        #[serde(rename_all = "snake_case")]
        pub enum Command {
            $(#[doc = concat!("[`", stringify!($command), "`].")] $name($command),)*
            /// Time has passed: what was due takes effect, and runs end whose start deadline has passed.
            Tick,
        }

        impl Command {
            fn as_applied(&self) -> &dyn Applied {
                match self {
                    $(Self::$name(command) => command,)*
                    Self::Tick => &Tick,
                }
            }

            /// Name in the audit.
            #[allow(unreachable_patterns, reason = "the first arms tell more than the list does")]
            pub fn action(&self) -> &str {
                match self {
                    Self::AuditChange(command) => &command.action,
                    Self::ChangeSupport(command) => command.action(),
                    Self::SetException(SetException { reason: None, .. }) => "tenant.disallow",
                    Self::ChangeSchedule(command) => command.action(),
                    $(Self::$name(_) => $action,)*
                    Self::Tick => "clock.tick",
                }
            }
        }
    };
}

commands! {
    Submit(Submit) = "run.submit",
    Cancel(Cancel) = "run.cancel",
    Enter(Enter) = "run.enter",
    NoteUse(NoteUse) = "run.use",
    NoteStall(NoteStall) = "run.stall",
    Justify(Justify) = "run.justify",
    SubmitArray(SubmitArray) = "array.submit",
    CancelArray(CancelArray) = "array.cancel",
    SubmitStep(SubmitStep) = "pipeline.step",
    DecideModel(DecideModel) = "pipeline.decide",
    SetSchedule(SetSchedule) = "schedule.set",
    ChangeSchedule(ChangeSchedule) = "schedule.change",
    NoteTimes(NoteTimes) = "schedule.time",
    StartScheduled(StartScheduled) = "schedule.start",
    CheckData(CheckData) = "schedule.check",
    NoteFingerprint(NoteFingerprint) = "schedule.fingerprint",
    SetChannel(SetChannel) = "channel.set",
    RemoveChannel(RemoveChannel) = "channel.remove",
    SetMailServer(SetMailServer) = "notification.mail-server",
    AllowNetwork(AllowNetwork) = "notification.network",
    Notify(Notify) = "notification.queue",
    ComposeMessage(ComposeMessage) = "notification.compose",
    NoteDelivery(NoteDelivery) = "notification.deliver",
    Place(Place) = "plan.place",
    Preempt(Preempt) = "plan.preempt",
    KeepDecisions(KeepDecisions) = "decisions.keep",
    Report(Report) = "node.report",
    NoteUnsent(NoteUnsent) = "node.unsent",
    BindAgent(BindAgent) = "agent.bind",
    PassEpoch(PassEpoch) = "cluster.pass-epoch",
    RegisterNode(RegisterNode) = "node.register",
    LoseNode(LoseNode) = "node.lose",
    GiveUp(GiveUp) = "node.give-up",
    Cordon(Cordon) = "node.cordon",
    Uncordon(Uncordon) = "node.uncordon",
    Drain(Drain) = "node.drain",
    Evict(Evict) = "node.evict",
    NoteImages(NoteImages) = "node.images",
    NoteFaults(NoteFaults) = "node.faults",
    Quarantine(Quarantine) = "device.quarantine",
    ReleaseDevice(ReleaseDevice) = "device.release",
    SetPool(SetPool) = "pool.set",
    SetPolicy(SetPolicy) = "policy.set",
    SetBudget(SetBudget) = "budget.set",
    RemoveBudget(RemoveBudget) = "budget.remove",
    ChangeSupport(ChangeSupport) = "support.change",
    CreateTenant(CreateTenant) = "tenant.create",
    SetTenant(SetTenant) = "tenant.set",
    SetException(SetException) = "tenant.allow",
    SetQuota(QuotaChange) = "quota.set",
    SetSecret(SetSecret) = "secret.set",
    RemoveSecret(RemoveSecret) = "secret.remove",
    CreateToken(CreateToken) = "token.create",
    RevokeToken(RevokeToken) = "token.revoke",
    RenewToken(RenewToken) = "token.renew",
    RevokeAccess(RevokeAccess) = "people.revoke-access",
    AcceptInvitation(AcceptInvitation) = "invitation.accept",
    NoteLogin(NoteLogin) = "user.login",
    NoteTokenUses(NoteTokenUses) = "token.use",
    SetSignOn(SetSignOn) = "sign-on.set",
    SignOn(SignOn) = "sign-on.login",
    RenewAccount(RenewAccount) = "sign-on.renew",
    EndAccess(EndAccess) = "sign-on.end",
    LinkAccount(LinkAccount) = "sign-on.link",
    FoundCluster(FoundCluster) = "cluster.found",
    CreateJoinToken(CreateJoinToken) = "cluster.token",
    Join(Join) = "cluster.join",
    SetCoordinator(SetCoordinator) = "coordinator.set",
    RemoveCoordinator(RemoveCoordinator) = "coordinator.remove",
    RecoverCluster(RecoverCluster) = "cluster.recover",
    AdoptRules(AdoptRules) = "cluster.rules",
    RevokeAgent(RevokeAgent) = "agent.revoke",
    Deploy(Deploy) = "deployment.deploy",
    Consent(Consent) = "deployment.consent",
    JudgeCanary(JudgeCanary) = "deployment.judge",
    Scale(Scale) = "deployment.scale",
    Shadow(Shadow) = "deployment.shadow",
    Autoscale(Autoscale) = "deployment.autoscale",
    NumberModel(NumberModel) = "model.register",
    NoteMemory(NoteMemory) = "deployment.memory",
    NoteDrift(NoteDrift) = "deployment.drift",
    NoteAccuracy(NoteAccuracy) = "deployment.accuracy",
    Pause(Pause) = "deployment.pause",
    RollBack(RollBack) = "deployment.roll-back",
    StopServing(StopServing) = "deployment.stop",
    KeepTraffic(KeepTraffic) = "traffic.keep",
    KeepOffPlatform(KeepOffPlatform) = "off-platform.keep",
    ImportPeople(ImportPeople) = "people.import",
    RemovePerson(RemovePerson) = "people.remove",
    AddNote(AddNote) = "adoption.note",
    RemoveNote(RemoveNote) = "adoption.remove-note",
    AuditChange(AuditChange) = "tracking.change",
    AcknowledgeOutbox(AcknowledgeOutbox) = "outbox.acknowledge",
}

impl Command {
    /// What every coordinator has to support before this may stand in their log.
    pub fn feature_level(&self) -> u32 {
        self.as_applied().feature_level()
    }

    pub(super) fn apply(&self, state: &mut State, actor: &str) -> Outcome {
        self.as_applied().apply(state, actor)
    }

    pub(super) fn subject(&self, events: &[Event]) -> String {
        self.as_applied().subject(events)
    }

    pub(super) fn record(&self, before: &State) -> Record {
        self.as_applied().record(before)
    }
}

/// A release as the audit names it.
pub(super) fn release(model: &ModelName, version: u64) -> String {
    format!("{model}/v{version}")
}

/// What the audit says of a submitted run. Its command may hold secrets, and is left out.
fn of_spec(
    spec: &WorkloadSpec,
    tenant: &TenantName,
    user: &UserName,
    role: Option<Role>,
) -> Record {
    let after: Vec<String> = spec.after.iter().map(ToString::to_string).collect();
    Record::default()
        .with("name", &spec.name)
        .with("tenant", tenant)
        .with("user", user)
        .with("role", &role)
        .with("image", &spec.image)
        .with("gpus", &spec.gpus)
        .with("share_milli", &spec.gpu_share_milli)
        .with("nodes", &spec.nodes)
        .with("pool", &spec.pool)
        .with("priority", &spec.priority)
        .with("class", &spec.priority_class)
        .with("tags", &spec.tags)
        .with("after", &after)
        .with_list("environment", spec.environment.keys())
        .with("secrets", &spec.secrets)
}
