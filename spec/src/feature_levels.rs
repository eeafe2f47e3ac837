//! The feature level that introduced each command, record or rule.
//!
//! [`FEATURE_LEVEL`] grows by one with each release that adds to the log. A cluster's level rises when
//! every coordinator supports it and never falls, so an older program can no longer join. Each command declares the level it
//! needs. A change to how commands are applied takes effect with the `AdoptRules` command.

/// Models are deployed.
pub const DEPLOYMENTS_LEVEL: u32 = 2;

/// Faults of nodes and devices are recorded, drift of models, and who enters a run.
pub const HEALTH_LEVEL: u32 = 3;

/// Tenants have secrets, and exceptions for their containers.
pub const SECRETS_LEVEL: u32 = 4;

/// Gangs in containers have networks of their own.
pub const GANG_NETWORKS_LEVEL: u32 = 5;

/// A node whose launches fail gets no new runs for a while.
pub const BACK_OFF_LEVEL: u32 = 6;

/// The ledger database has what used devices without the platform.
pub const OFF_PLATFORM_LEVEL: u32 = 7;

/// A fault may say that its device needs a reset, and containers may have InfiniBand.
pub const HARDWARE_LEVEL: u32 = 8;

/// It is known which images nodes hold, and at which address other nodes reach them.
pub const LOCALITY_LEVEL: u32 = 9;

/// The policy may name an image for runs that name none.
pub const DEFAULT_IMAGE_LEVEL: u32 = 10;

/// The actor of an entry names the tenant of a user: `user:ana@nlp`.
pub const ACTORS_LEVEL: u32 = 11;

/// The policy may bind packages to an index.
pub const PACKAGE_INDEXES_LEVEL: u32 = 11;

/// A node's name belongs to one agent.
pub const AGENT_KEYS_LEVEL: u32 = 11;

/// A run is charged until it ended, also where that was learned later.
pub const ACTUAL_END_TIME_LEVEL: u32 = 11;

/// Replicas reserve the memory that the model used when it was validated.
pub const MEASURED_MEMORY_LEVEL: u32 = 11;

/// The log records what silent nodes have not sent, and gives versions of models their numbers.
pub const RESULTS_LEVEL: u32 = 11;

/// An entry of the log says by which rules those that follow are applied.
pub const RULES_LEVEL: u32 = 11;

/// Audit entries hold a record of the command, as JSON.
pub const AUDIT_RECORDS_LEVEL: u32 = 11;

/// People join by invitation, and logins are in the audit.
pub const INVITATIONS_LEVEL: u32 = 11;

/// Runs may be submitted before the first node has joined.
pub const FIRST_NODE_LEVEL: u32 = 11;

/// Pipelines, schedules, and alerts of live accuracy.
pub const PIPELINES_LEVEL: u32 = 12;

/// Notifications, sign-on, the time zone of the calendar, cost centres, and what reports of adoption count.
pub const PEOPLE_LEVEL: u32 = 13;

/// In a pool that shares time, levels decide between tenants that borrow, small runs move to make room, and overdue runs
/// take turns.
pub const TIME_SHARING_LEVEL: u32 = 14;

/// The feature level of this program. A coordinator and an agent tell it each other, so that neither asks for what the other
/// does not know.
pub const FEATURE_LEVEL: u32 = 16;

/// Checkpoints are restored, outputs are stored, stalls are detected, and only runs that can resume are time-sliced.
pub const CHECKPOINTS_LEVEL: u32 = 15;

/// Stored files are repaired, replicas are spread, users manage their own tokens, and people can be removed.
pub const INTEGRITY_LEVEL: u32 = 16;
