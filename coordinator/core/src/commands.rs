//! The commands of the replicated log.
//!
//! To add one, define it in its feature's `commands.rs`, and list it in `commands!` below with its audit action. Its name and
//! fields are stored in the log, so neither may change, and a new field needs a default.

pub use crate::access::commands::*;
pub use crate::archive::commands::*;
pub use crate::arrays::commands::*;
pub use crate::audit::commands::*;
pub use crate::budgets::commands::*;
pub use crate::cluster::bucket::SetBucket;
pub use crate::cluster::ca::*;
pub use crate::cluster::commands::*;
pub use crate::cluster::storage::ChangeStorage;
pub use crate::declared::commands::*;
pub use crate::deletion::commands::*;
pub use crate::deployments::commands::*;
pub use crate::deployments::health::NoteOutage;
pub use crate::deployments::moves::{AbandonMove, MoveFailure, MoveReplicas};
pub use crate::deployments::restarts::*;
pub use crate::deployments::token_limits::LimitTokens;
pub use crate::health::commands::*;
pub use crate::idle::commands::*;
pub use crate::models::commands::*;
pub use crate::nodes::commands::*;
pub use crate::notifications::commands::*;
pub use crate::outbox::commands::*;
pub use crate::people::commands::*;
pub use crate::pipelines::commands::*;
pub use crate::placement::commands::*;
pub use crate::prefetch::commands::*;
pub use crate::provisioning::commands::*;
pub(crate) use crate::queues::commands::*;
pub use crate::quotas::commands::*;
pub use crate::reservations::commands::*;
pub use crate::runs::commands::*;
pub use crate::schedules::commands::*;
pub use crate::secrets::commands::*;
pub use crate::settings::commands::*;
pub use crate::sso::commands::*;
pub use crate::support::commands::*;
pub use crate::tenants::commands::*;
pub use crate::volumes::commands::*;
pub use crate::workspaces::commands::*;

use crate::audit::Record;
use crate::state::{ApplyResult, CommandHandler, Event, State};
use serde::{Deserialize, Serialize};

/// A log entry: a command with its actor and timestamp.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Entry {
    /// The leader's clock at proposal time. `apply` clamps it so that log time never decreases.
    pub stamp_us: u64,
    /// Originator, such as `user:ana@nlp`, `agent:node-1` or `leader`.
    pub actor: String,
    /// Deduplication key. A repeated entry is not applied again and returns the original result.
    pub idempotency_key: Option<String>,
    pub command: Command,
}

macro_rules! commands {
    ($($name:ident($command:ident) = $action:literal,)*) => {
        /// A command of the replicated state machine.
        #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
        #[serde(rename_all = "snake_case")]
        pub enum Command {
            $(#[doc = concat!("[`", stringify!($command), "`].")] $name($command),)*
            /// Fire due timers, and cancel runs that missed their start deadline.
            Tick,
        }

        impl Command {
            fn as_applied(&self) -> &dyn CommandHandler {
                match self {
                    $(Self::$name(command) => command,)*
                    Self::Tick => &Tick,
                }
            }

            /// Returns the action name for the audit log.
            #[allow(unreachable_patterns, reason = "the first arms override the generated ones")]
            pub fn action(&self) -> &str {
                match self {
                    Self::AuditChange(command) => &command.action,
                    Self::Deletion(command) => command.action(),
                    Self::ChangeSupport(command) => command.action(),
                    Self::ChangeStorage(command) => command.0.action(),
                    Self::SetException(SetException { reason: None, .. }) => "tenant.disallow",
                    Self::SetCa(SetCa { is_rotating: false, .. }) => "ca.finish",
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
    UpdateRuns(UpdateRuns) = "run.update",
    HoldRuns(HoldRuns) = "run.hold",
    ReleaseRuns(ReleaseRuns) = "run.release",
    Enter(Enter) = "run.enter",
    NoteUse(NoteUse) = "run.use",
    NoteStall(NoteStall) = "run.stall",
    Justify(Justify) = "run.justify",
    ArchiveRuns(ArchiveRuns) = "run.archive",
    StartWorkspace(StartWorkspace) = "workspace.start",
    DeleteWorkspace(DeleteWorkspace) = "workspace.delete",
    SubmitArray(SubmitArray) = "array.submit",
    CancelArray(CancelArray) = "array.cancel",
    RankTrials(RankTrials) = "array.rank",
    StopTrial(StopTrial) = "run.stop-early",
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
    AdvancePrefetches(AdvancePrefetches) = "plan.prefetch",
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
    NoteDataCache(NoteDataCache) = "node.data",
    NoteFaults(NoteFaults) = "node.faults",
    Quarantine(Quarantine) = "device.quarantine",
    ReleaseDevice(ReleaseDevice) = "device.release",
    SetPool(SetPool) = "pool.set",
    SetMaxTimeLimit(SetMaxTimeLimit) = "pool.max-time-limit",
    CreateReservation(CreateReservation) = "reservation.create",
    DeleteReservation(DeleteReservation) = "reservation.delete",
    SetVolume(SetVolume) = "volume.set",
    DeleteVolume(DeleteVolume) = "volume.delete",
    SetProvisioning(SetProvisioning) = "pool.provision",
    ClaimJob(ClaimJob) = "job.claim",
    ReportJobs(ReportJobs) = "job.report",
    NoteLifetime(NoteLifetime) = "node.lifetime",
    RemoveNode(RemoveNode) = "node.remove",
    SetPolicy(SetPolicy) = "policy.set",
    ApplySettings(ApplySettings) = "settings.apply",
    SetBudget(SetBudget) = "budget.set",
    RemoveBudget(RemoveBudget) = "budget.remove",
    ChangeSupport(ChangeSupport) = "support.change",
    CreateTenant(CreateTenant) = "tenant.create",
    SetTenant(SetTenant) = "tenant.set",
    SetOwnedTags(SetOwnedTags) = "tenant.own-tags",
    SetException(SetException) = "tenant.allow",
    SetQuota(QuotaChange) = "quota.set",
    SetUsageLimits(SetUsageLimits) = "quota.limits",
    SetSecret(SetSecret) = "secret.set",
    RemoveSecret(RemoveSecret) = "secret.remove",
    CreateToken(CreateToken) = "token.create",
    CreateLimitedToken(CreateLimitedToken) = "token.create",
    RevokeToken(RevokeToken) = "token.revoke",
    RenewToken(RenewToken) = "token.renew",
    RevokeAccess(RevokeAccess) = "people.revoke-access",
    GrantMembership(GrantMembership) = "people.add-tenant",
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
    SetBucket(SetBucket) = "storage.bucket",
    ChangeStorage(ChangeStorage) = "storage.change",
    SetCa(SetCa) = "ca.rotate",
    ConfirmCa(ConfirmCa) = "ca.confirm",
    RevokeAgent(RevokeAgent) = "agent.revoke",
    Deploy(Deploy) = "deployment.deploy",
    Consent(Consent) = "deployment.consent",
    JudgeCanary(JudgeCanary) = "deployment.judge",
    Scale(Scale) = "deployment.scale",
    Shadow(Shadow) = "deployment.shadow",
    Autoscale(Autoscale) = "deployment.autoscale",
    LimitTokens(LimitTokens) = "deployment.limit",
    NumberModel(NumberModel) = "model.register",
    NoteMemory(NoteMemory) = "deployment.memory",
    ExpireStart(ExpireStart) = "deployment.start-timeout",
    SetAccess(SetAccess) = "deployment.access",
    Restart(Restart) = "deployment.restart",
    ReplaceReplica(ReplaceReplica) = "deployment.replace-replica",
    MakeRoom(MakeRoom) = "deployment.make-room",
    EndStuckRollout(EndStuckRollout) = "deployment.stuck-rollout",
    MoveReplicas(MoveReplicas) = "plan.move-replicas",
    AbandonMove(AbandonMove) = "plan.abandon-move",
    NoteOutage(NoteOutage) = "deployment.outage",
    NoteDrift(NoteDrift) = "deployment.drift",
    NoteAccuracy(NoteAccuracy) = "deployment.accuracy",
    Pause(Pause) = "deployment.pause",
    RollBack(RollBack) = "deployment.roll-back",
    StopServing(StopServing) = "deployment.stop",
    KeepTraffic(KeepTraffic) = "traffic.keep",
    KeepTokens(KeepTokens) = "traffic.tokens",
    KeepOffPlatform(KeepOffPlatform) = "off-platform.keep",
    ImportPeople(ImportPeople) = "people.import",
    RemovePerson(RemovePerson) = "people.remove",
    Deletion(Deletion) = "deletion.change",
    AddNote(AddNote) = "adoption.note",
    RemoveNote(RemoveNote) = "adoption.remove-note",
    AuditChange(AuditChange) = "tracking.change",
    AcknowledgeOutbox(AcknowledgeOutbox) = "outbox.acknowledge",
}

impl Command {
    /// Returns the feature level that all coordinators must support before this command is proposed.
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
