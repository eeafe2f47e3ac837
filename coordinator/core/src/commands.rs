//! The commands of the replicated log.
//!
//! To add one, define it in its feature's `commands.rs`, and list it in `commands!` below with its audit action. Its name and
//! fields are stored in the log, so neither may change, and a new field needs a default.

pub use crate::access::commands::*;
pub use crate::arrays::commands::*;
pub use crate::audit::commands::*;
pub use crate::budgets::commands::*;
pub use crate::cluster::commands::*;
pub use crate::deployments::commands::*;
pub use crate::health::commands::*;
pub use crate::idle::commands::*;
pub use crate::models::commands::*;
pub use crate::nodes::commands::*;
pub use crate::notifications::commands::*;
pub use crate::outbox::commands::*;
pub use crate::people::commands::*;
pub use crate::pipelines::commands::*;
pub use crate::placement::commands::*;
pub(crate) use crate::queues::commands::*;
pub use crate::quotas::commands::*;
pub use crate::runs::commands::*;
pub use crate::schedules::commands::*;
pub use crate::secrets::commands::*;
pub use crate::settings::commands::*;
pub use crate::sso::commands::*;
pub use crate::support::commands::*;
pub use crate::tenants::commands::*;

use crate::audit::Record;
use crate::state::{ApplyResult, CommandHandler, Event, State};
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
            fn as_applied(&self) -> &dyn CommandHandler {
                match self {
                    $(Self::$name(command) => command,)*
                    Self::Tick => &Tick,
                }
            }

            /// Name in the audit.
            #[allow(unreachable_patterns, reason = "the first arms override the generated ones")]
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
    SetSignOn(SetSso) = "sign-on.set",
    SignOn(SsoLogin) = "sign-on.login",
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

    pub(crate) fn apply(&self, state: &mut State, actor: &str) -> ApplyResult {
        self.as_applied().apply(state, actor)
    }

    pub(crate) fn subject(&self, events: &[Event]) -> String {
        self.as_applied().subject(events)
    }

    pub(crate) fn record(&self, before: &State) -> Record {
        self.as_applied().record(before)
    }
}
