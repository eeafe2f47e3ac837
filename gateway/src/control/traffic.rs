//! Reports request counts and latencies to the coordinator every second.

use crate::core::merge;
use crate::metrics;
use crate::state::Shared;
use platform_proto::http::TrafficReport;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

const REPORT_EVERY: Duration = Duration::from_secs(1);

/// Tells each second what was seen, and once more at the end.
pub async fn report(shared: Arc<Shared>, stops: CancellationToken) {
    let mut untold = Vec::new();
    let mut turns = tokio::time::interval(REPORT_EVERY);
    turns.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        let is_last = stops.run_until_cancelled(turns.tick()).await.is_none();
        let (counts, settled, ways) = {
            let mut routing = shared.routing();
            (routing.take_counts(), routing.settled(), routing.ways())
        };
        ways.iter().for_each(|lines| lines.close_idle());
        metrics::publish(&counts);
        merge(&mut untold, counts.iter().map(crate::core::Counted::told));
        if let Some(routes) = settled {
            let report = TrafficReport {
                gateway: shared.name.clone(),
                url: shared.url.clone(),
                routes,
                versions: std::mem::take(&mut untold),
            };
            if let Err(error) = shared.coordinator.report(&report).await {
                tracing::debug!(%error, "the traffic is told again with the next");
                untold = report.versions;
            }
        }
        if is_last {
            return;
        }
    }
}
