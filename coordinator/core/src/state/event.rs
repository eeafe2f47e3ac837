//! Events produced by applying commands.

use coordinator_admission::Rejection;
use platform_spec::{ArrayId, ModelName, NodeName, PoolName, RankKey, RunId};
use serde::{Deserialize, Serialize};

/// An effect of applying a command.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Event {
    /// The command was rejected and changed nothing.
    Rejected {
        refusal: Rejection,
    },
    /// A run stays out of the queue until the runs that it depends on have ended.
    RunHeld {
        run: RunId,
        warnings: Vec<String>,
    },
    RunQueued {
        run: RunId,
        /// Whether the run was requeued after an earlier attempt.
        again: bool,
        warnings: Vec<String>,
    },
    /// An array was submitted. Its elements are queued or held.
    ArraySubmitted {
        array: ArrayId,
        warnings: Vec<String>,
    },
    /// Elements of an array were queued or ended in bulk.
    ArrayChanged {
        array: ArrayId,
    },
    /// A pipeline called a step, which either got a new run or reused a cached one.
    StepTaken {
        run: RunId,
        /// Whether the step is new to this pipeline.
        is_new: bool,
    },
    /// A pipeline recorded its deployment decision for a model.
    ModelDecided {
        pipeline: RunId,
    },
    /// Onboarding buddies, the support calendar or a help request changed.
    SupportChanged {
        /// Number of the calendar entry or request; 0 for other changes.
        number: u64,
    },
    /// A change to the tracking database was added to the audit log.
    ChangeAudited,
    ScheduleChanged,
    /// A notification channel, its queue or the notification settings changed.
    NotificationsChanged,
    RunPlaced {
        run: RunId,
    },
    /// A proposed placement was no longer valid.
    PlacementRefused {
        run: RunId,
        reason: String,
    },
    /// A proposed preemption was no longer valid.
    PreemptionRefused {
        /// The run that would have been preempted. It keeps running.
        run: RunId,
        reason: String,
    },
    MemberChanged {
        key: RankKey,
        node: NodeName,
    },
    /// A rank's status report was ignored because it came from an outdated attempt (a stale epoch).
    StaleReport {
        key: RankKey,
        node: NodeName,
    },
    /// The ranks of a run's current attempt must be stopped.
    RunStopping {
        run: RunId,
    },
    /// A run became idle or stalled, was warned, or recovered.
    IdlenessChanged {
        run: RunId,
    },
    LoggedIn,
    /// An exec session in a run was authorized.
    RunEntered {
        run: RunId,
    },
    /// A user explained why a run's GPUs are idle.
    RunJustified {
        run: RunId,
    },
    /// A run's priority, time limits or hold changed.
    RunUpdated {
        run: RunId,
    },
    RunEnded {
        run: RunId,
    },
    NodeChanged {
        node: NodeName,
    },
    /// The settings of a provisioned pool changed, or one of its jobs was claimed, reported on or released.
    JobsChanged {
        pool: PoolName,
    },
    /// A coordinator or agent joined the cluster.
    Joined {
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
        model: ModelName,
        warnings: Vec<String>,
    },
    ModelNumbered {
        model: ModelName,
        version: u64,
    },
    NoteAdded {
        number: u64,
    },
    OutboxAcknowledged {
        /// Sequence number of the newest outbox record that the tracking store has acknowledged.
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
