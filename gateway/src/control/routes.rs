//! Long-polls the coordinator for the routing table.

use super::certificate;
use crate::coordinator::CallError;
use crate::metrics;
use crate::state::Shared;
use platform_transport::Backoff;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Backoff between failed polls. Its maximum bounds the time to reconnect after a coordinator restart.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));
/// Delay after the coordinator rejects the gateway's token. Long, because an operator has to fix the token.
const REJECTED_RETRY_DELAY: Duration = Duration::from_secs(10);

/// Keeps the routing table current until shutdown. The last table stays in use during a coordinator outage.
pub async fn watch(shared: Arc<Shared>, shutdown: CancellationToken) {
    // Obtain the client certificate first, because remote replicas are unreachable without it.
    let certified = certificate::obtain(&shared);
    if shutdown.run_until_cancelled(certified).await.is_none() {
        return;
    }
    let (mut after, mut failures) = (None, 0);
    loop {
        let request = shared.coordinator.routes(after);
        let Some(response) = shutdown.run_until_cancelled(request).await else {
            return;
        };
        metrics::record_coordinator_up(response.is_ok());
        let delay = match response {
            Ok(table) => {
                failures = 0;
                if after != Some(table.index) {
                    tracing::info!(
                        index = table.index,
                        models = table.models.len(),
                        "routing table updated"
                    );
                    after = Some(table.index);
                    shared.update_routes(table);
                    continue;
                }
                BACKOFF.delay(0)
            }
            Err(error) => {
                // Log once per outage to avoid flooding the log.
                if failures == 0 {
                    tracing::warn!(%error, "failed to fetch the routing table; using the last known one");
                }
                failures += 1;
                match error {
                    CallError::Rejected { status, .. } if status.is_client_error() => {
                        REJECTED_RETRY_DELAY
                    }
                    _ => BACKOFF.delay(failures),
                }
            }
        };
        if shutdown
            .run_until_cancelled(tokio::time::sleep(delay))
            .await
            .is_none()
        {
            return;
        }
    }
}
