//! Long-polls the coordinator for the routing table.

use super::certificate;
use crate::coordinator::CallError;
use crate::state::Shared;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

const FIRST_PAUSE: Duration = Duration::from_millis(50);

/// A coordinator that restarts is found again within this.
const LONGEST_PAUSE: Duration = Duration::from_secs(2);

/// A token that is refused is refused until a person acts.
const REFUSED_PAUSE: Duration = Duration::from_secs(10);

/// Keeps to the newest table until told to stop. While nobody answers, the last one holds.
pub async fn follow(shared: Arc<Shared>, stops: CancellationToken) {
    // Before it has one, the replicas of other machines are out of reach.
    let certified = certificate::get(&shared);
    if stops.run_until_cancelled(certified).await.is_none() {
        return;
    }
    let (mut after, mut pause) = (None, FIRST_PAUSE);
    loop {
        let asked = shared.coordinator.routes(after);
        let Some(answered) = stops.run_until_cancelled(asked).await else {
            return;
        };
        match answered {
            Ok(table) => {
                pause = FIRST_PAUSE;
                if after != Some(table.index) {
                    tracing::info!(
                        index = table.index,
                        models = table.models.len(),
                        "a new table"
                    );
                    after = Some(table.index);
                    shared.follow(table);
                    continue;
                }
            }
            Err(error) => {
                // Once for each outage, or a night of it fills the log.
                if pause == FIRST_PAUSE {
                    tracing::warn!(%error, "no table from the coordinator; requests go by the last one");
                }
                pause = match error {
                    CallError::Refused { status, .. } if status.is_client_error() => REFUSED_PAUSE,
                    _ => (pause * 2).min(LONGEST_PAUSE),
                };
            }
        }
        if stops
            .run_until_cancelled(tokio::time::sleep(pause))
            .await
            .is_none()
        {
            return;
        }
    }
}
