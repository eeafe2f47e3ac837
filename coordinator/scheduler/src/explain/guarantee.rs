//! Names the runs that keep a run within its quota from starting (I16), and the replicas that move for it.

use super::waiting::{WaitKind, WaitReason};
use crate::preemption::{ObstacleSearch, guaranteed_demands};
use coordinator_admission::gpus;
use coordinator_core::nodes::{Node, fits_now};
use coordinator_core::runs::Run;
use coordinator_core::state::State;
use platform_spec::{RankDemand, RunId};

const MAX_LISTED: usize = 8;

/// Explains a run for which replicas move. For any other run, adds to `reasons` what the move keeps from it.
pub(super) fn explain_move(
    state: &State,
    run: &Run,
    reasons: &mut Vec<String>,
) -> Option<WaitReason> {
    let pool = run.spec.pool.as_ref()?;
    let active = state.replica_move(pool)?;
    let nodes = list(active.nodes.iter().map(ToString::to_string).collect());

    let is_live = |id: &RunId| {
        state
            .runs()
            .get(id)
            .is_some_and(|replica| !replica.is_ended())
    };
    let closed = state.nodes_closed_by_move(run, pool);
    if active.run == run.id && (active.replicas.keys().any(is_live) || !closed.is_empty()) {
        let replicas = list(active.replicas.keys().map(RunId::to_string).collect());
        return Some(WaitReason {
            tier: WaitKind::WaitingForCapacity,
            summary: format!("replicas are moving to other nodes for this run: {replicas}"),
            reasons: vec![format!("kept free for it: {nodes}")],
            hint: Some(
                "it starts once their replacements are ready and their open requests have ended"
                    .to_owned(),
            ),
        });
    }

    let demand = state.demand_in(pool, &run.spec);
    if closed
        .iter()
        .filter_map(|name| state.nodes().get(name))
        .any(|node| fits_now(node, &demand).is_ok())
    {
        reasons.push(format!(
            "kept free for {} while replicas move away: {nodes}",
            active.run
        ));
    }
    None
}

/// Describes the runs that a run within its quota cannot preempt, on the nodes that are closest to fitting it.
pub(super) fn describe_obstacles(state: &State, run: &Run) -> Option<String> {
    let pool = run.spec.pool.as_ref()?;
    let has_quotas = state.tenants().has_quotas(pool) || state.tenants().has_model_quotas(pool);
    if !has_quotas {
        return None;
    }

    let fixed_runs = |demand: &RankDemand| {
        let search = ObstacleSearch {
            state,
            run,
            demand,
            is_movable: &|_| false,
            now_us: state.time_us(),
        };
        let chosen = search.for_all_ranks(&search.rank(state.nodes().values()))?;
        let described = chosen.iter().flat_map(|obstacles| {
            obstacles.fixed.iter().map(|other| {
                (
                    other.spec.serving.is_some(),
                    describe(other, obstacles.node, demand),
                )
            })
        });
        Some(described.collect::<Vec<_>>())
    };

    let fewest = guaranteed_demands(state, run)
        .iter()
        .filter_map(fixed_runs)
        .min_by_key(Vec::len)?;
    let (are_replicas, runs): (Vec<bool>, Vec<String>) = fewest.into_iter().unzip();
    let about_moves = if are_replicas.contains(&true) {
        "; replicas move after 5 s if they fit elsewhere, unless they are stateful, in a rollout, or failed to move in \
         the last 10 min"
    } else {
        ""
    };
    (!runs.is_empty()).then(|| {
        let runs = list(runs);
        format!("the run is within its quota, but may not preempt the guaranteed runs in its way: {runs}{about_moves}")
    })
}

/// Formats a run such as `run-7 of ads (1 GPU, 64 CPUs on node-2)`.
fn describe(run: &Run, node: &Node, wanted: &RankDemand) -> String {
    let count = |milli: u64, unit: &str| {
        format!(
            "{} {unit}{}",
            gpus(milli),
            if milli == 1000 { "" } else { "s" }
        )
    };
    let held = run.spec.demand();

    let mut parts = vec![count(
        run.held_milli() / u64::from(run.spec.nodes.max(1)),
        "GPU",
    )];
    if held.cpu_milli > 0 && wanted.cpu_milli > 0 {
        parts.push(count(held.cpu_milli, "CPU"));
    }
    if held.memory_mib > 0 && wanted.memory_mib > 0 {
        parts.push(format!("{} MiB", held.memory_mib));
    }
    let kind = if run.spec.serving.is_some() {
        "replica "
    } else {
        ""
    };
    format!(
        "{kind}{} of {} ({} on {})",
        run.id,
        run.tenant,
        parts.join(", "),
        node.description.name
    )
}

fn list(items: Vec<String>) -> String {
    match items.len().saturating_sub(MAX_LISTED) {
        0 => items.join(", "),
        more => format!("{} and {more} more", items[..MAX_LISTED].join(", ")),
    }
}
