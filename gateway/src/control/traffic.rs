//! Reports request counts and latencies to the coordinator every second.

use crate::core::merge;
use crate::metrics;
use crate::state::Shared;
use platform_proto::http::TrafficReport;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Reports traffic every second, and once more at shutdown.
pub async fn report(shared: Arc<Shared>, shutdown: CancellationToken) {
    let mut unreported = Vec::new();
    let mut ticker = tokio::time::interval(REPORT_INTERVAL);
    ticker.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        let is_last = shutdown.run_until_cancelled(ticker.tick()).await.is_none();
        let (counts, oldest_table, pools) = {
            let mut routing = shared.routing();
            (
                routing.take_counts(),
                routing.oldest_active_table(),
                routing.upstreams(),
            )
        };
        pools.iter().for_each(|pool| pool.close_idle());
        metrics::publish(&counts);
        merge(
            &mut unreported,
            counts.iter().map(crate::core::TrafficCounters::to_report),
        );
        if let Some(routes) = oldest_table {
            let report = TrafficReport {
                gateway: shared.name.clone(),
                url: shared.url.clone(),
                routes,
                versions: std::mem::take(&mut unreported),
            };
            if let Err(error) = shared.coordinator.report(&report).await {
                tracing::debug!(%error, "failed to report traffic to the coordinator; will retry with the next report");
                unreported = report.versions;
            }
        }
        if is_last {
            return;
        }
    }
}
