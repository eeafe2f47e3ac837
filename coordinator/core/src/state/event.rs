//! Events produced by applying commands.

use coordinator_admission::Rejection;
use platform_spec::{ArrayId, ModelName, NodeName, RankKey, RunId};
use serde::{Deserialize, Serialize};

/// An effect of applying a command.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Event {
    /// The command was rejected and changed nothing.
    Rejected {
        /// Reason for the rejection.
        refusal: Rejection,
    },
    /// A run is held until its dependencies end.
    RunHeld {
        /// Run.
        run: RunId,
        /// Admission warnings.
        warnings: Vec<String>,
    },
    /// A run was queued.
    RunQueued {
        /// Run.
        run: RunId,
        /// Whether the run was requeued after an earlier attempt.
        again: bool,
        /// Admission warnings.
        warnings: Vec<String>,
    },
    /// An array was submitted. Its elements are queued or held.
    ArraySubmitted {
        /// Array.
        array: ArrayId,
        /// Admission warnings.
        warnings: Vec<String>,
    },
    /// Elements of an array were queued or ended in bulk.
    ArrayChanged {
        /// Array.
        array: ArrayId,
    },
    /// A pipeline step was resolved to a new or cached run.
    StepTaken {
        /// The step's run.
        run: RunId,
        /// Whether the step is new to this pipeline.
        is_new: bool,
    },
    /// A pipeline recorded its deployment decision for a model.
    ModelDecided {
        /// The pipeline's run.
        pipeline: RunId,
    },
    /// Buddies, the calendar or a request for help have changed.
    SupportChanged {
        /// Number of the calendar entry or request; 0 for other changes.
        number: u64,
    },
    /// A change to the tracking database was added to the audit log.
    ChangeAudited,
    /// A schedule was changed or triggered.
    ScheduleChanged,
    /// A notification channel, its queue or the notification settings changed.
    NotificationsChanged,
    /// A run was allocated devices.
    RunPlaced {
        /// Run.
        run: RunId,
    },
    /// A proposed placement was no longer valid.
    PlacementRefused {
        /// Run.
        run: RunId,
        /// Reason for the rejection.
        reason: String,
    },
    /// A proposed preemption was no longer valid.
    PreemptionRefused {
        /// Proposed victim, which keeps running.
        run: RunId,
        /// Reason for the rejection.
        reason: String,
    },
    /// A rank's status changed.
    MemberChanged {
        /// Rank.
        key: RankKey,
        /// The rank's node.
        node: NodeName,
    },
    /// A report from a rank with a stale epoch was ignored.
    StaleReport {
        /// Rank.
        key: RankKey,
        /// Node that sent the report.
        node: NodeName,
    },
    /// The ranks of a run's current attempt must be stopped.
    RunStopping {
        /// Run.
        run: RunId,
    },
    /// A run became idle or stalled, was warned, or recovered.
    IdlenessChanged {
        /// Run.
        run: RunId,
    },
    /// A user has logged in.
    LoggedIn,
    /// An exec session in a run was authorized.
    RunEntered {
        /// Run.
        run: RunId,
    },
    /// A user justified a run's idle GPUs.
    RunJustified {
        /// Run.
        run: RunId,
    },
    /// A run ended.
    RunEnded {
        /// Run.
        run: RunId,
    },
    /// A node registered, or changed its condition.
    NodeChanged {
        /// Node.
        node: NodeName,
    },
    /// A coordinator or agent joined the cluster.
    Joined {
        /// Id of the issued credential.
        credential: String,
        /// Coordinator id, if a coordinator joined.
        coordinator: Option<u64>,
    },
    /// Join tokens, coordinators or credentials changed.
    ClusterChanged,
    /// A tenant, quota, pool, token or the policy changed.
    SettingsChanged,
    /// A model's release or its replicas changed.
    DeploymentChanged {
        /// Model.
        model: ModelName,
        /// Guardrail warnings.
        warnings: Vec<String>,
    },
    /// A model version number was assigned.
    ModelNumbered {
        /// Model.
        model: ModelName,
        /// Assigned version.
        version: u64,
    },
    /// A note was added to the adoption report.
    NoteAdded {
        /// Number of the new note.
        number: u64,
    },
    /// Outbox records were dropped.
    OutboxAcknowledged {
        /// Highest acknowledged sequence number.
        through: u64,
    },
}

impl Event {
    /// Returns whether the event must be audited. Rejections, stale reports and outbox acknowledgements are not.
    pub fn is_change(&self) -> bool {
        !matches!(
            self,
            Self::Rejected { .. }
                | Self::PlacementRefused { .. }
                | Self::PreemptionRefused { .. }
                | Self::StaleReport { .. }
                | Self::StepTaken { is_new: false, .. }
                | Self::OutboxAcknowledged { .. }
        )
    }
}
