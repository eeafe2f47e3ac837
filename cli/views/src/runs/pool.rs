//! In which pool a run is, or may come to be, as text for people.

use cli_output::tables::plain;
use platform_proto::http::{RunSpec, RunView};

/// The pools that a spec names, in the order in which they are tried: `a100, else t4`.
pub fn requested_pools(spec: &RunSpec) -> String {
    names(spec).replace(',', ", else ")
}

/// Where its devices are or were, once it has any and does not wait again.
fn assigned_pool(run: &RunView) -> Option<String> {
    let is_waiting = matches!(run.state.as_str(), "queued" | "held");
    let attempt = run.attempts.last().filter(|_| !is_waiting)?;
    attempt.pool.as_deref().map(plain)
}

/// The pools that a spec names, as typed: `a100,t4`.
pub fn names(spec: &RunSpec) -> String {
    let names = spec.pool.iter().chain(&spec.fallback_pools);
    let names: Vec<String> = names.map(|pool| plain(pool)).collect();
    names.join(",")
}

/// The pool in which it is, or those in which it may start.
pub fn short(run: &RunView) -> String {
    assigned_pool(run).unwrap_or_else(|| names(&run.spec))
}

/// Where it is, and what it asked for if that leaves a choice.
pub fn full(run: &RunView) -> String {
    let requested = requested_pools(&run.spec);
    match assigned_pool(run) {
        Some(pool) if pool != requested => format!("{pool} (requested {requested})"),
        _ => requested,
    }
}
