//! In which pool a run is, or may come to be, as text for people.

use cli_output::tables::plain;
use platform_proto::http::{RunSpec, RunView};

/// The pools that a spec names, in the order in which they are tried: `a100, else t4`.
pub fn pools_asked(spec: &RunSpec) -> String {
    named(spec).replace(',', ", else ")
}

/// Where its devices are or were, once it has any and does not wait again.
fn placed(run: &RunView) -> Option<String> {
    let waits = matches!(run.state.as_str(), "queued" | "held");
    let attempt = run.attempts.last().filter(|_| !waits)?;
    attempt.pool.as_deref().map(plain)
}

/// The pools that a spec names, as typed: `a100,t4`.
pub fn named(spec: &RunSpec) -> String {
    let named = spec.pool.iter().chain(&spec.fallback_pools);
    let named: Vec<String> = named.map(|pool| plain(pool)).collect();
    named.join(",")
}

/// The pool in which it is, or those in which it may start.
pub fn short(run: &RunView) -> String {
    placed(run).unwrap_or_else(|| named(&run.spec))
}

/// Where it is, and what it asked for if that leaves a choice.
pub fn full(run: &RunView) -> String {
    let asked = pools_asked(&run.spec);
    match placed(run) {
        Some(pool) if pool != asked => format!("{pool} (asked for {asked})"),
        _ => asked,
    }
}
