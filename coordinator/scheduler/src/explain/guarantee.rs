//! Names the runs that keep a run within its quota from starting (I16), and the replicas that move for it.

use super::waiting::WaitReason;
use crate::preemption::{ObstacleSearch, guaranteed_demands};
use coordinator_admission::gpus;
use coordinator_core::nodes::{Node, fits_now};
use coordinator_core::runs::Run;
use coordinator_core::state::State;
use platform_spec::{RankDemand, RunId};

const MAX_LISTED: usize = 8;

/// Adds the effect of a move of replicas, for this run or for another one.
pub(super) fn explain_move(state: &State, run: &Run, waiting: &mut WaitReason) {
    let Some((pool, active)) = run
        .spec
        .pool
        .as_ref()
        .and_then(|pool| Some((pool, state.replica_move(pool)?)))
    else {
        return;
    };
    let nodes = list(active.nodes.iter().map(ToString::to_string).collect());

    let is_live = |id: &&RunId| {
        state
            .runs()
            .get(id)
            .is_some_and(|replica| !replica.is_ended())
    };
    let moving: Vec<String> = active
        .replicas
        .keys()
        .filter(is_live)
        .map(RunId::to_string)
        .collect();
    if active.run == run.id && !moving.is_empty() {
        waiting.summary = format!(
            "replicas are moving off {nodes} for this run: {}",
            list(moving)
        );
        waiting.hint = Some("it starts when their replacements are ready".to_owned());
    }

    let demand = state.demand_in(pool, &run.spec);
    let vacated = state.nodes_vacated_for_others(run, pool);
    if vacated
        .iter()
        .filter_map(|name| state.nodes().get(name))
        .any(|node| fits_now(node, &demand).is_ok())
    {
        waiting.reasons.push(format!(
            "kept free for {} while replicas move away: {nodes}",
            active.run
        ));
    }
}

/// Describes the runs that a run within its quota cannot preempt, on the nodes that are closest to fitting it.
pub(super) fn describe_obstacles(state: &State, run: &Run) -> Option<String> {
    let pool = run.spec.pool.as_ref()?;
    let has_quotas = state.tenants().has_quotas(pool) || state.tenants().has_model_quotas(pool);
    if !has_quotas {
        return None;
    }

    let is_movable = |other: &Run| {
        state
            .replica_move(pool)
            .is_some_and(|active| active.run == run.id && active.replicas.contains_key(&other.id))
    };
    let fixed_runs = |demand: &RankDemand| {
        let search = ObstacleSearch {
            state,
            run,
            demand,
            is_movable: &is_movable,
            now_us: state.time_us(),
        };
        let chosen = search.for_all_ranks(&search.rank(state.nodes().values()))?;
        let described = chosen.iter().flat_map(|obstacles| {
            obstacles
                .fixed
                .iter()
                .map(|other| describe(other, obstacles.node, demand))
        });
        Some(described.collect::<Vec<_>>())
    };

    let fewest = guaranteed_demands(state, run)
        .iter()
        .filter_map(fixed_runs)
        .min_by_key(Vec::len)?;
    (!fewest.is_empty()).then(|| {
        format!(
            "the run is within its quota, but may not preempt the guaranteed runs in its way: {}",
            list(fewest)
        )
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
