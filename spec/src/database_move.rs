//! The progress of moving the tracking database from SQLite to PostgreSQL.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A request to move the database to PostgreSQL.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DatabaseMoveRequest {
    /// URL of an empty PostgreSQL database, or of one to which an earlier move was interrupted.
    pub url: String,
    /// Whether to only check the target and count the rows.
    #[serde(default)]
    pub dry_run: bool,
}

/// The state of the most recent move since the coordinator started.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DatabaseMove {
    /// Current phase.
    pub phase: MovePhase,
    /// The target database, without user and password.
    pub target: String,
    /// Number of source rows that the current phase has processed.
    pub rows_done: u64,
    /// Number of rows written to the target. Rows that an interrupted move had copied are not written again.
    pub rows_written: u64,
    /// Row counts by table.
    pub tables: Vec<TableCounts>,
    /// Why the move failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// A phase of moving the database.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum MovePhase {
    /// No move has started.
    #[default]
    NotStarted,
    /// Rows are being copied while writes continue.
    Copying,
    /// Writes wait while both databases are compared and the last changes are copied.
    Switching,
    /// The platform uses PostgreSQL.
    Done,
    /// The platform still uses SQLite.
    Failed,
}

impl MovePhase {
    pub fn is_running(self) -> bool {
        matches!(self, Self::Copying | Self::Switching)
    }
}

/// The number of rows of one table in both databases.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TableCounts {
    /// Name of the table.
    pub table: String,
    /// Rows in SQLite.
    pub source_rows: u64,
    /// Rows in PostgreSQL.
    pub target_rows: u64,
}
