//! Keeps the replicated state small, by moving ended runs to the database.

use super::context::Leader;
use coordinator_core::runs::Run;
use coordinator_core::state::State;
use coordinator_services::archive::Limits;
use platform_spec::RankKey;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// A batch of this size suggests a backlog, so the next one follows at once.
const BACKLOG_RUNS: usize = 1_000;

pub async fn run(leader: &Leader) {
    let may_leave = |state: &State, run: &Run| !awaits_uploads(leader, state, run);
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        loop {
            match leader
                .archive()
                .move_batch(Limits::DEFAULT, may_leave)
                .await
            {
                Ok(BACKLOG_RUNS..) => {}
                Ok(_) => break,
                Err(error) => {
                    tracing::warn!(%error, "failed to archive ended runs; will retry");
                    break;
                }
            }
        }
    }
}

/// Whether a node may still hold data of the run. Only runs in the state are shown with their pending uploads.
fn awaits_uploads(leader: &Leader, state: &State, run: &Run) -> bool {
    run.attempts.iter().any(|attempt| {
        (0..).zip(&attempt.members).any(|(member, rank)| {
            let key = RankKey {
                run: run.id,
                attempt: attempt.number,
                member,
            };
            let may_report = state
                .nodes()
                .get(&rank.node)
                .is_some_and(|node| !node.is_lost());
            state.has_unsent_on_lost_node(key, &rank.node)
                || leader
                    .sessions
                    .has_unsent(key, &rank.node)
                    .unwrap_or(may_report)
        })
    })
}
