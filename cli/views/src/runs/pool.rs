//! Formats the requested and assigned pools of a run.

use cli_output::tables::plain;
use platform_proto::http::{RunSpec, RunView};

/// Formats the requested pools in order of preference: `a100, else t4`.
pub fn requested_pools(spec: &RunSpec) -> String {
    names(spec).replace(',', ", else ")
}

/// Returns the pool of the run's last attempt, or `None` while the run is waiting to start or restart.
fn assigned_pool(run: &RunView) -> Option<String> {
    let is_waiting = matches!(run.state.as_str(), "queued" | "held");
    let attempt = run.attempts.last().filter(|_| !is_waiting)?;
    attempt.pool.as_deref().map(plain)
}

/// Formats the requested pools in command-line syntax: `a100,t4`.
pub fn names(spec: &RunSpec) -> String {
    let names = spec.pool.iter().chain(&spec.fallback_pools);
    let names: Vec<String> = names.map(|pool| plain(pool)).collect();
    names.join(",")
}

/// Formats the pool that the run was assigned to, or the requested pools if it has no assignment.
pub fn short(run: &RunView) -> String {
    assigned_pool(run).unwrap_or_else(|| names(&run.spec))
}

/// Formats the assigned pool, followed by the requested pools if they differ.
pub fn full(run: &RunView) -> String {
    let requested = requested_pools(&run.spec);
    match assigned_pool(run) {
        Some(pool) if pool != requested => format!("{pool} (requested {requested})"),
        _ => requested,
    }
}
