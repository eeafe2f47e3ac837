//! The feature level that introduced each command, record or rule.
//!
//! [`FEATURE_LEVEL`] grows by one with each release that adds to the log. A cluster's level rises when
//! every coordinator supports it and never falls, so an older program can no longer join. Each command declares the level it
//! needs. A change to how commands are applied takes effect with the `AdoptRules` command.

/// Feature level that adds model deployments.
pub const DEPLOYMENTS_LEVEL: u32 = 2;

/// Feature level that adds records of node and device faults, model drift and exec sessions.
pub const HEALTH_LEVEL: u32 = 3;

/// Feature level that adds tenant secrets and exceptions to container isolation.
pub const SECRETS_LEVEL: u32 = 4;

/// Feature level that adds private networks for containerized multi-node runs.
pub const GANG_NETWORKS_LEVEL: u32 = 5;

/// Feature level from which the scheduler temporarily avoids nodes that fail to launch runs.
pub const BACK_OFF_LEVEL: u32 = 6;

/// Feature level from which the accounting database records GPU use by processes that belong to no run.
pub const OFF_PLATFORM_LEVEL: u32 = 7;

/// Feature level that adds faults that require a device reset, and InfiniBand in containers.
pub const HARDWARE_LEVEL: u32 = 8;

/// Feature level from which each node's cached images and peer address are recorded.
pub const LOCALITY_LEVEL: u32 = 9;

/// Feature level that adds the policy's default container image.
pub const DEFAULT_IMAGE_LEVEL: u32 = 10;

/// Feature level from which log entries name a user together with their tenant, as in `user:ana@nlp`.
pub const ACTORS_LEVEL: u32 = 11;

/// Feature level from which the policy can pin Python packages to a package index.
pub const PACKAGE_INDEXES_LEVEL: u32 = 11;

/// Feature level from which each node name is bound to the key of one agent.
pub const AGENT_KEYS_LEVEL: u32 = 11;

/// Feature level from which a run is billed up to its actual end time, even if the end is reported late.
pub const ACTUAL_END_TIME_LEVEL: u32 = 11;

/// Feature level from which a replica's memory reservation is based on the usage measured during validation.
pub const MEASURED_MEMORY_LEVEL: u32 = 11;

/// Feature level that adds Raft log records for unreachable nodes' unsent data, and for assigning model versions.
pub const RESULTS_LEVEL: u32 = 11;

/// Feature level that adds the `AdoptRules` log entry, which selects the rules for applying later entries.
pub const RULES_LEVEL: u32 = 11;

/// Feature level from which audit entries hold a record of the command, as JSON.
pub const AUDIT_RECORDS_LEVEL: u32 = 11;

/// Feature level that adds invitations and audited logins.
pub const INVITATIONS_LEVEL: u32 = 11;

/// Feature level from which runs can be submitted before the first node has joined.
pub const FIRST_NODE_LEVEL: u32 = 11;

/// Feature level that adds pipelines, schedules and alerts on the accuracy of served models.
pub const PIPELINES_LEVEL: u32 = 12;

/// Feature level that adds notifications, SSO, the platform time zone, cost centres and adoption report data.
pub const PEOPLE_LEVEL: u32 = 13;

/// Feature level that adds, in time-sharing pools: preemption between borrowing tenants by GPU time used, migration of
/// small runs to make room, and round-robin among runs that have waited too long.
pub const TIME_SHARING_LEVEL: u32 = 14;

/// Feature level that adds checkpoint restore, stored outputs, stall detection, and time slicing only of resumable
/// runs.
pub const CHECKPOINTS_LEVEL: u32 = 15;

/// Feature level that adds repair of stored files, replica spreading, self-service tokens and user removal.
pub const INTEGRITY_LEVEL: u32 = 16;

/// Object storage, deletion and retention, archiving of ended runs, CA rotation and provider-specific SSO settings.
pub const OPERATIONS_LEVEL: u32 = 17;

/// Feature level that adds pools on Kubernetes, Slurm or scripts, and the provisioner role.
pub const PROVISIONING_LEVEL: u32 = 18;

/// Feature level that adds data sets, volumes, early stopping of sweeps and renaming of runs.
pub const DATASETS_LEVEL: u32 = 19;

/// Feature level that adds services, LLM engines, token limits and workspaces.
pub const SERVICES_LEVEL: u32 = 20;

/// Feature level that adds the search digests of archived runs.
pub const RUN_DIGESTS_LEVEL: u32 = 21;

/// Feature level that adds the precedence of production, rolling updates, replica restarts and access lists.
pub const PRODUCTION_LEVEL: u32 = 22;

/// Feature level that adds limits on users, CPUs and memory, holds, advance reservations, owned tags and auditors.
pub const QUOTAS_LEVEL: u32 = 23;

/// This build's feature level. Coordinators and agents exchange it to avoid using unsupported features.
pub const FEATURE_LEVEL: u32 = 23;
