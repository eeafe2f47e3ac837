//! Reservations of nodes or GPUs for a period.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A request for a reservation. Give either `nodes` or `gpus`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReservationRequest {
    /// Name of the reservation.
    pub name: String,
    /// Start of the period. Absent means now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from_us: Option<u64>,
    /// End of the period.
    pub until_us: u64,
    /// Tenant that may use the reservation, with its descendants. Absent for maintenance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// Nodes to reserve entirely.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<String>,
    /// Number of GPUs that the platform chooses. Requires `tenant`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gpus: Option<u32>,
    /// Pool of those GPUs. Defaults to the only pool with nodes, or else to `default`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool: Option<String>,
    /// Model of those GPUs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gpu_model: Option<String>,
    /// Note that every user can read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Whether non-preemptible runs in the way are stopped at the start. Otherwise they cause a rejection.
    #[serde(default)]
    pub evict: bool,
    /// Whether to report the effect without creating the reservation.
    #[serde(default)]
    pub dry_run: bool,
}

/// The current and future reservations.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ReservationList {
    /// Reservations, sorted by start.
    pub reservations: Vec<ReservationView>,
}

/// Nodes or GPUs that only one tenant, or nobody, may use for a period.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ReservationView {
    /// Name of the reservation.
    pub name: String,
    /// Tenant that may use it, with its descendants. Absent for maintenance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// Start of the period.
    pub from_us: u64,
    /// End of the period.
    pub until_us: u64,
    /// Whether the period has started.
    pub active: bool,
    /// Whether the nodes are reserved entirely, with their CPUs and memory.
    pub entire_nodes: bool,
    /// Number of reserved GPUs.
    pub gpus: u64,
    /// The nodes that have a part of the reservation.
    pub nodes: Vec<ReservedNodeView>,
    /// The administrator's note.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Who created the reservation.
    pub created_by: String,
    /// The runs that hold a part of it now, as far as the caller may see them.
    pub runs: Vec<ReservedRunView>,
    /// Conflicts with quotas, unavailable hardware, and replicas that cannot move.
    pub warnings: Vec<String>,
    /// Whether this is the result of a dry run, which changed nothing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
}

/// One node's part of a reservation.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ReservedNodeView {
    /// Name of the node.
    pub name: String,
    /// Indices of the reserved GPUs.
    pub devices: Vec<u32>,
}

/// A run on reserved nodes or GPUs.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ReservedRunView {
    /// Id of the run.
    pub run: String,
    /// Tenant of the run.
    pub tenant: String,
    /// User who submitted the run.
    pub user: String,
    /// What the reservation does to the run.
    pub effect: ReservationEffect,
}

/// What a reservation does to a run on its nodes or GPUs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ReservationEffect {
    /// The reservation is for the run's tenant.
    Stays,
    /// The run reaches its time limit before the start.
    EndsInTime,
    /// The run is already being stopped.
    Stopping,
    /// The run is stopped before the start, and requeued.
    Preempted,
    /// The replica is replaced elsewhere.
    Moved,
    /// The run is stopped and requeued although it is not preemptible.
    Evicted,
}

/// A reservation, as listed for one of its nodes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NodeReservationView {
    /// Name of the reservation.
    pub name: String,
    /// Whether the period has started.
    pub active: bool,
    /// Indices of the node's reserved GPUs.
    pub devices: Vec<u32>,
    /// The purpose and the period, in the platform's time zone.
    pub description: String,
}
