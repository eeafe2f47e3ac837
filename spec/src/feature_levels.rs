//! The feature level that introduced each command, record or rule.
//!
//! [`FEATURE_LEVEL`] grows by one with each release that adds to the log. A cluster's level rises when
//! every coordinator supports it and never falls, so an older program can no longer join. Each command declares the level it
//! needs. A change to how commands are applied takes effect with the `AdoptRules` command.

/// Model deployments.
pub const DEPLOYMENTS_LEVEL: u32 = 2;

/// Records of node and device faults, model drift and exec sessions.
pub const HEALTH_LEVEL: u32 = 3;

/// Tenant secrets and container isolation exceptions.
pub const SECRETS_LEVEL: u32 = 4;

/// Private networks for containerized multi-node runs.
pub const GANG_NETWORKS_LEVEL: u32 = 5;

/// Scheduling backoff for nodes whose launches fail.
pub const BACK_OFF_LEVEL: u32 = 6;

/// Off-platform GPU usage in the accounting database.
pub const OFF_PLATFORM_LEVEL: u32 = 7;

/// Faults that require a device reset, and InfiniBand in containers.
pub const HARDWARE_LEVEL: u32 = 8;

/// Tracking of each node's cached images and peer address.
pub const LOCALITY_LEVEL: u32 = 9;

/// Default container image in the policy.
pub const DEFAULT_IMAGE_LEVEL: u32 = 10;

/// Tenant-qualified actors in log entries, such as `user:ana@nlp`.
pub const ACTORS_LEVEL: u32 = 11;

/// Pinning of packages to a package index in the policy.
pub const PACKAGE_INDEXES_LEVEL: u32 = 11;

/// Binding of each node name to one agent key.
pub const AGENT_KEYS_LEVEL: u32 = 11;

/// Billing up to a run's actual end time, even if the end is reported late.
pub const ACTUAL_END_TIME_LEVEL: u32 = 11;

/// Replica memory reservations based on the usage measured during validation.
pub const MEASURED_MEMORY_LEVEL: u32 = 11;

/// Log records for the unsent data of unreachable nodes, and for assigning model versions.
pub const RESULTS_LEVEL: u32 = 11;

/// The `AdoptRules` entry, which selects the rules for applying later entries.
pub const RULES_LEVEL: u32 = 11;

/// Audit entries hold a record of the command, as JSON.
pub const AUDIT_RECORDS_LEVEL: u32 = 11;

/// Invitations and audited logins.
pub const INVITATIONS_LEVEL: u32 = 11;

/// Submission of runs before the first node has joined.
pub const FIRST_NODE_LEVEL: u32 = 11;

/// Pipelines, schedules and live accuracy alerts.
pub const PIPELINES_LEVEL: u32 = 12;

/// Notifications, SSO, the platform time zone, cost centres and adoption report data.
pub const PEOPLE_LEVEL: u32 = 13;

/// In time-sharing pools: preemption between borrowing tenants by GPU time used, migration of small runs to make room,
/// and round-robin among runs that have waited too long.
pub const TIME_SHARING_LEVEL: u32 = 14;

/// This build's feature level. Coordinators and agents exchange it to avoid using unsupported features.
pub const FEATURE_LEVEL: u32 = 16;

/// Checkpoint restore, stored outputs, stall detection, and time slicing limited to resumable runs.
pub const CHECKPOINTS_LEVEL: u32 = 15;

/// File repair, replica spreading, self-service tokens and user removal.
pub const INTEGRITY_LEVEL: u32 = 16;
