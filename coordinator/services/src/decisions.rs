//! Records scheduling decisions in the Raft log, from where they are exported to the database.

use coordinator_core::commands::{self, Command};
use coordinator_driver::DriverHandle;
use platform_spec::{Decision, LEADER};

/// Coordinator version, recorded with each decision.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Appends decisions to the log for export. Best effort: a failure loses only these records.
pub async fn record_decisions(driver: &DriverHandle, decisions: Vec<Decision>) {
    if decisions.is_empty() {
        return;
    }
    let command = Command::KeepDecisions(commands::KeepDecisions { decisions });
    if let Err(error) = driver.propose_background(LEADER, command).await {
        tracing::warn!(%error, "failed to record scheduling decisions");
    }
}
