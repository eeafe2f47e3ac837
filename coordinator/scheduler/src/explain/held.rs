//! Explains why a run is held by a person, by a dependency or by its array's concurrency limit.

use super::waiting::{WaitKind, WaitReason};
use coordinator_core::arrays::Array;
use coordinator_core::runs::{Hold, Run, RunPhase};
use coordinator_core::state::State;
use platform_spec::{Dependency, DependencyCondition, Role, Submission, WorkloadSpec};

/// Maximum dependencies named in the summary. The detailed reasons list all of them.
const MAX_LISTED: usize = 3;

/// Explains what keeps `run` out of the queue: a hold, its array's concurrency limit, or the runs that it depends on.
pub fn explain(state: &State, run: &Run) -> Option<WaitReason> {
    if let Some(hold) = &run.hold {
        return Some(explain_hold(state, run, hold));
    }

    let limited = run
        .element
        .as_ref()
        .and_then(|element| state.arrays().get(&element.array))
        .filter(|array| !state.array_awaits_dependencies(array))
        .and_then(|array| explain_array_limit(state, array, run));
    limited.or_else(|| explain_spec(state, &run.spec))
}

fn explain_hold(state: &State, run: &Run, hold: &Hold) -> WaitReason {
    let zone = &state.policy().time_zone;
    let mut reasons = vec![format!("on hold since {}", zone.text(hold.at_us))];
    if let Some(dependencies) = explain_spec(state, &run.spec) {
        reasons.push(format!("after its release, it {}", dependencies.summary));
    }
    if let Some(deadline_us) = run.start_by_us() {
        reasons.push(format!(
            "it is cancelled unless it starts by {}",
            zone.text(deadline_us)
        ));
    }

    let who = if hold.release_role == Role::Member {
        "its owner".to_owned()
    } else {
        format!("a {}", hold.release_role.as_str())
    };
    WaitReason {
        tier: WaitKind::Held,
        summary: hold.describe(),
        reasons,
        hint: Some(format!(
            "{who} can release it with: platform runs release {}",
            run.id
        )),
    }
}

fn explain_array_limit(state: &State, array: &Array, run: &Run) -> Option<WaitReason> {
    let queue = state.array_progress(array.id)?;
    let max = array.most_alive?;
    let alive = state.active_elements(array).count();
    let queued = (queue.released() as usize).saturating_sub(alive);
    let before = queue.held().range(..run.id).count();
    let mut reasons = Vec::new();
    if queued > 0 {
        reasons.push(format!("array elements queued ahead of it: {queued}"));
    }
    if before > 0 {
        reasons.push(format!("array elements held ahead of it: {before}"));
    }
    Some(WaitReason {
        tier: WaitKind::Held,
        summary: format!("array concurrency limit: {alive} of {max} running"),
        reasons,
        hint: Some(format!(
            "list the array's runs with: platform runs list --array {}",
            array.id
        )),
    })
}

/// Describes the unmet dependencies of `spec`, if any.
pub fn explain_spec(state: &State, spec: &WorkloadSpec) -> Option<WaitReason> {
    let unmet: Vec<Dependency> = state.unmet_dependencies(spec).collect();
    let first = unmet.first()?;
    let named: Vec<String> = unmet
        .iter()
        .take(MAX_LISTED)
        .map(|dependency| match dependency.condition {
            DependencyCondition::Ok => format!("{} has succeeded", dependency.before),
            DependencyCondition::Any => format!("{} has ended", dependency.before),
        })
        .collect();
    let more = match unmet.len() - named.len() {
        0 => String::new(),
        more => format!(", and {more} more"),
    };
    Some(WaitReason {
        tier: WaitKind::Held,
        summary: format!("starts once {}{more}", named.join(" and ")),
        reasons: unmet
            .iter()
            .map(|dependency| {
                format!(
                    "{dependency} {}",
                    describe_progress(state, dependency.before)
                )
            })
            .collect(),
        hint: Some(match first.before {
            Submission::Run(run) => {
                format!("check the dependency: platform runs explain {run}")
            }
            Submission::Array(array) => {
                format!("check the array's progress: platform runs list --array {array}")
            }
        }),
    })
}

fn describe_progress(state: &State, before: Submission) -> String {
    match before {
        Submission::Run(run) => state.runs().get(&run).map_or_else(String::new, |run| {
            let now = match run.phase {
                RunPhase::Held => "is also held",
                RunPhase::Queued => "is queued",
                RunPhase::Active => "is running",
                RunPhase::Ended { .. } => "has ended",
            };
            format!("({}) {now}", run.spec.name)
        }),
        Submission::Array(array) => state
            .arrays()
            .get(&array)
            .zip(state.array_progress(array))
            .map_or_else(String::new, |(array, queue)| {
                let ended = queue.succeeded() + queue.failed() + queue.cancelled();
                format!("has finished {ended} of {} elements", array.size)
            }),
    }
}
