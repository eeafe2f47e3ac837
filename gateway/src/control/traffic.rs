//! Reports requests, tokens and engine load to the coordinator every second.

use crate::coordinator::CallError;
use crate::core::{TrafficCounters, cohort_report, merge};
use crate::metrics;
use crate::state::Shared;
use platform_proto::http::{TrafficReport, VersionTraffic};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

const REPORT_INTERVAL: Duration = Duration::from_secs(1);
const ROUTES_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long a stopping gateway tries to deliver token counts. Long enough for a leader election.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(10);
const FLUSH_INTERVAL: Duration = Duration::from_millis(100);

/// Reports traffic every second, and at shutdown until all token counts are stored.
pub async fn report(shared: Arc<Shared>, shutdown: CancellationToken) {
    let mut reporter = Reporter::default();
    let mut ticker = tokio::time::interval(REPORT_INTERVAL);
    ticker.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    while shutdown.run_until_cancelled(ticker.tick()).await.is_some() {
        if shared.routing().oldest_active_table().is_none() {
            // Deployments have no URL until the first report, which needs the routes.
            ticker.reset_after(ROUTES_POLL_INTERVAL);
        }
        reporter.send(&shared, false).await;
    }
    let flush = async {
        reporter.send(&shared, true).await;
        while reporter.accepts_usage != Some(false) && !shared.usage().unconfirmed(1).is_empty() {
            tokio::time::sleep(FLUSH_INTERVAL).await;
            reporter.send(&shared, true).await;
        }
    };
    let _ = tokio::time::timeout(FLUSH_TIMEOUT, flush).await;
    for batch in shared.usage().unconfirmed(usize::MAX) {
        tracing::warn!(
            ?batch,
            "stopping with token counts that no coordinator has confirmed; reports may lack them"
        );
    }
}

#[derive(Default)]
struct Reporter {
    unreported: Vec<VersionTraffic>,
    /// From the last receipt. Coordinators of earlier releases reject a report that has `usage`.
    accepts_usage: Option<bool>,
}

impl Reporter {
    async fn send(&mut self, shared: &Shared, stopping: bool) {
        let (counts, oldest_table, pools) = {
            let mut routing = shared.routing();
            (
                routing.take_counts(),
                routing.oldest_active_table(),
                routing.upstreams(),
            )
        };
        pools.iter().for_each(|pool| pool.close_idle());
        shared.workspaces.close_idle();
        metrics::publish(&counts);
        merge(
            &mut self.unreported,
            counts.iter().map(TrafficCounters::to_report),
        );
        let mut usage = shared.usage().take_report(stopping);
        usage.cohorts = cohort_report(&counts);
        metrics::publish_usage(&usage);
        let Some(routes) = oldest_table else {
            return;
        };
        let report = TrafficReport {
            gateway: shared.name.clone(),
            url: shared.url.clone(),
            workspaces_url: (self.accepts_usage == Some(true))
                .then(|| shared.workspaces_url.clone()),
            routes,
            versions: std::mem::take(&mut self.unreported),
            usage: (self.accepts_usage == Some(true)).then_some(usage),
        };
        match shared.coordinator.report(&report).await {
            Ok(receipt) => {
                self.accepts_usage = Some(receipt.accepts_usage);
                shared.sso_console_url.send_replace(receipt.console_url);
                for spent in &receipt.spent_elsewhere {
                    shared.charge_tokens(&spent.caller, spent.counts.total());
                }
                if let Some(usage) = report.usage.filter(|_| receipt.tokens_stored) {
                    shared.usage().confirm(&usage.tokens);
                }
            }
            Err(error) => {
                tracing::debug!(%error, "failed to report traffic to the coordinator; will retry with the next report");
                self.unreported = report.versions;
                if matches!(error, CallError::Rejected { status, .. } if status.is_client_error()) {
                    // The cluster may have been restored with an earlier release.
                    self.accepts_usage = None;
                }
            }
        }
    }
}
