//! What ended runs have recorded and their nodes still have to send: files, metrics, models and logs. A run ends, and
//! gives its GPUs back, without waiting for that; whoever reads what it recorded is told, or waits here.

use crate::server::{ApiError, App};
use coordinator_core::nodes::Node;
use coordinator_core::runs::{Run, RunPhase};
use coordinator_core::state::State;
use platform_proto::http::UnsentView;
use platform_spec::{NodeName, RankKey, RunId};
use std::time::Duration;

/// Most runs have sent everything within seconds.
const RECENT_WINDOW_US: u64 = 600 * 1_000_000;
/// Nobody tells that the tracking store has gone.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The nodes that have something of the last attempt of an ended run. A coordinator that has just begun to lead has not
/// heard from all of them: until it has, they may have something of runs that ended lately. Of lost ones the log tells.
fn uploading_nodes<'a>(
    app: &'a App,
    state: &'a State,
    run: &'a Run,
) -> impl Iterator<Item = &'a NodeName> {
    let ended_us = match run.phase {
        RunPhase::Ended { at_us, .. } => Some(at_us),
        _ => None,
    };
    let ended_recently =
        ended_us.is_some_and(|at_us| at_us + RECENT_WINDOW_US > coordinator_driver::now_us());
    let attempt = run.last_attempt().filter(|_| ended_us.is_some());
    let ranks = attempt.into_iter().flat_map(move |attempt| {
        (0_u32..).zip(&attempt.members).map(move |(rank, at)| {
            let key = RankKey {
                run: run.id,
                attempt: attempt.number,
                member: rank,
            };
            (key, &at.node)
        })
    });
    ranks
        .filter(move |(key, node)| {
            let has_unsent = app.agent_sessions.has_unsent(*key, node);
            state.has_unsent_on_lost_node(*key, node)
                || has_unsent.unwrap_or_else(|| ended_recently && !is_lost(state, node))
        })
        .map(|(_, node)| node)
}

pub fn is_lost(state: &State, node: &NodeName) -> bool {
    state.nodes().get(node).is_none_or(Node::is_lost)
}

/// The same as clients read it.
pub fn view(app: &App, state: &State, id: RunId) -> Vec<UnsentView> {
    let run = state.runs().get(&id).into_iter();
    run.flat_map(|run| uploading_nodes(app, state, run))
        .map(|node| UnsentView {
            node: node.to_string(),
            is_lost: is_lost(state, node),
        })
        .collect()
}

/// Whether a node is still to send something that an ended run recorded. Lost nodes do not count.
pub fn is_uploading(app: &App, state: &State, run: &Run) -> bool {
    uploading_nodes(app, state, run).any(|node| !is_lost(state, node))
}

/// Waits until the nodes have sent all that these runs recorded. Neither a node that is lost is waited for, nor a tracking
/// store that is away.
pub async fn wait_for_uploads(
    app: &App,
    runs: impl Fn(&State) -> Vec<RunId>,
) -> Result<(), ApiError> {
    let mut applied = app.driver.watch();
    let mut sessions = app.agent_sessions.changes();
    loop {
        applied.borrow_and_update();
        sessions.borrow_and_update();
        let is_uploading = app.driver.read(|state| {
            let ids = runs(state);
            let mut runs = ids.iter().filter_map(|id| state.runs().get(id));
            runs.any(|run| is_uploading(app, state, run))
        });
        if !is_uploading || app.tracking.is_unavailable() {
            return Ok(());
        }
        let stopping = || ApiError::unavailable("the coordinator is stopping");
        tokio::select! {
            changed = applied.changed() => changed.map_err(|_| stopping())?,
            changed = sessions.changed() => changed.map_err(|_| stopping())?,
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
    }
}
