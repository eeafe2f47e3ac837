//! Long-polls the coordinator for the routing table.

use super::certificate;
use crate::coordinator::CallError;
use crate::state::Shared;
use platform_transport::Backoff;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// A coordinator that restarts is found again within the maximum delay.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));
/// A token that is refused is refused until a person acts.
const REFUSED_PAUSE: Duration = Duration::from_secs(10);

/// Keeps to the newest table until told to stop. While nobody answers, the last one holds.
pub async fn follow(shared: Arc<Shared>, stops: CancellationToken) {
    // Before it has one, the replicas of other machines are out of reach.
    let certified = certificate::get(&shared);
    if stops.run_until_cancelled(certified).await.is_none() {
        return;
    }
    let (mut after, mut failures) = (None, 0);
    loop {
        let asked = shared.coordinator.routes(after);
        let Some(answered) = stops.run_until_cancelled(asked).await else {
            return;
        };
        let pause = match answered {
            Ok(table) => {
                failures = 0;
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
                BACKOFF.delay(0)
            }
            Err(error) => {
                // Once for each outage, or a night of it fills the log.
                if failures == 0 {
                    tracing::warn!(%error, "no table from the coordinator; requests go by the last one");
                }
                failures += 1;
                match error {
                    CallError::Refused { status, .. } if status.is_client_error() => REFUSED_PAUSE,
                    _ => BACKOFF.delay(failures),
                }
            }
        };
        if stops
            .run_until_cancelled(tokio::time::sleep(pause))
            .await
            .is_none()
        {
            return;
        }
    }
}
