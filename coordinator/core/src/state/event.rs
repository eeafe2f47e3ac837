//! What happened when a command was applied.

use coordinator_admission::Rejection;
use platform_spec::{ArrayId, ModelName, NodeName, RankKey, RunId};
use serde::{Deserialize, Serialize};

/// What happened.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Event {
    /// Nothing was changed, and why.
    Rejected {
        /// Why.
        refusal: Rejection,
    },
    /// A run waits for others to end before it is queued.
    RunHeld {
        /// Run.
        run: RunId,
        /// Guardrails that warn.
        warnings: Vec<String>,
    },
    /// A run waits in the queue.
    RunQueued {
        /// Run.
        run: RunId,
        /// It has waited before: its last attempt did not end it.
        again: bool,
        /// Guardrails that warn.
        warnings: Vec<String>,
    },
    /// The elements of an array are queued, or held.
    ArraySubmitted {
        /// Array.
        array: ArrayId,
        /// Guardrails that warn.
        warnings: Vec<String>,
    },
    /// Elements of an array were queued, or ended, all at once.
    ArrayChanged {
        /// Array.
        array: ArrayId,
    },
    /// A pipeline has the run of a step.
    StepTaken {
        /// The step's run.
        run: RunId,
        /// Whether the pipeline did not have it before.
        is_new: bool,
    },
    /// A pipeline has recorded what became of a model.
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
    /// A channel of notifications, its queue or their settings changed.
    NotificationsChanged,
    /// A run holds devices.
    RunPlaced {
        /// Run.
        run: RunId,
    },
    /// A proposed placement no longer held.
    PlacementRefused {
        /// Run.
        run: RunId,
        /// Why.
        reason: String,
    },
    /// A proposed preemption no longer held.
    PreemptionRefused {
        /// The run that goes on.
        run: RunId,
        /// Why.
        reason: String,
    },
    /// A member moved on.
    MemberChanged {
        /// Member.
        key: RankKey,
        /// Where it runs.
        node: NodeName,
    },
    /// A member of an older epoch reported; nothing was written.
    StaleReport {
        /// Member.
        key: RankKey,
        /// Who reported.
        node: NodeName,
    },
    /// The members of a run's attempt are to be stopped.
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
    /// Somebody may go into a run.
    RunEntered {
        /// Run.
        run: RunId,
    },
    /// Somebody said why the devices of a run may idle.
    RunJustified {
        /// Run.
        run: RunId,
    },
    /// A run is over.
    RunEnded {
        /// Run.
        run: RunId,
    },
    /// A node registered, or changed its condition.
    NodeChanged {
        /// Node.
        node: NodeName,
    },
    /// A newcomer belongs to the cluster.
    Joined {
        /// Id of its credential.
        credential: String,
        /// Its id, when it is a coordinator.
        coordinator: Option<u64>,
    },
    /// Join tokens, coordinators or credentials changed.
    ClusterChanged,
    /// A tenant, quota, pool, token or the policy changed.
    SettingsChanged,
    /// A release of a model moved on, or its replicas did.
    DeploymentChanged {
        /// Model.
        model: ModelName,
        /// Guardrails that warn.
        warnings: Vec<String>,
    },
    /// A new version of a model has its number.
    ModelNumbered {
        /// Model.
        model: ModelName,
        /// The number.
        version: u64,
    },
    /// A note for the adoption report has its number.
    NoteAdded {
        /// The number.
        number: u64,
    },
    /// Outbox records were dropped.
    OutboxAcknowledged {
        /// Up to here.
        through: u64,
    },
}

impl Event {
    /// Whether it tells of a change that the audit must name. Refusals, stale reports and what has
    /// left the outbox are not.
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
