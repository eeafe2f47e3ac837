//! Liveness and Prometheus metrics of this coordinator. docs/monitoring.md lists the metrics.
//!
//! A scrape reads only local state, so it works without a quorum. Gauges whose series can disappear go into a recorder
//! that lives for one scrape. The process's recorder would keep exporting them, for example on a former leader.

mod capacity;
pub mod gpu_history;
mod production;
pub mod requests;
pub(crate) mod routes;

use crate::server::{ApiError, App, Call};
use coordinator_replica::{GroupStatus, Role};
use metrics::gauge;
use metrics_exporter_prometheus::PrometheusBuilder;
use platform_transport::{EXPIRY_METRIC, expiry_seconds};
use std::time::{Duration, Instant};
use tokio::time::timeout;

/// How long a scrape waits for Raft and the database. Prometheus gives up after ten seconds by default.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

pub async fn health() -> &'static str {
    "ok"
}

pub async fn prometheus(Call { app, identity }: Call) -> Result<String, ApiError> {
    let Some(process) = &app.metrics else {
        return Err(ApiError::not_found("this process records no metrics"));
    };
    let (status, database) = tokio::join!(
        timeout(PROBE_TIMEOUT, app.driver.status()),
        probe_database(&app)
    );
    let status = status.ok().and_then(Result::ok);
    record_totals(&app);

    let hidden = app
        .driver
        .read(|state| production::hidden_names(state, &identity));
    let scrape = PrometheusBuilder::new().build_recorder();
    metrics::with_local_recorder(&scrape, || {
        gauge!("coordinator_build_info", "version" => env!("CARGO_PKG_VERSION")).set(1);
        gauge!("coordinator_database_up").set(u8::from(database.is_some()));
        if let Some(latency) = database {
            gauge!("coordinator_database_probe_seconds").set(latency);
        }
        // A Raft loop that hangs, for example on a failing disk, neither leads nor follows.
        let role = status.as_ref().map(|status| status.role);
        let is_leader = matches!(role, Some(Role::Leader));
        let is_following = matches!(role, Some(Role::Follower { leader: Some(_) }));
        gauge!("coordinator_is_leader").set(u8::from(is_leader));
        gauge!("coordinator_has_leader").set(u8::from(is_leader || is_following));
        if let Some(status) = &status {
            record_raft(status, is_leader);
        }
        if is_leader {
            capacity::record(&app);
            app.driver.read(|state| production::record(state, &hidden));
        }
    });
    Ok(production::without_hidden(&process.render(), &hidden) + &scrape.handle().render())
}

/// Returns how long a small query takes, or `None` if it fails.
async fn probe_database(app: &App) -> Option<Duration> {
    let started = Instant::now();
    let result = timeout(PROBE_TIMEOUT, app.tracking.export_watermark()).await;
    matches!(result, Ok(Ok(_))).then(|| started.elapsed())
}

/// Refreshes the metrics that every coordinator always has.
fn record_totals(app: &App) {
    // Prometheus sees the first increase of a counter only if it has seen the zero.
    metrics::counter!("coordinator_sso_refresh_failures_total").increment(0);
    app.driver.read(|state| {
        let queued = state.pools().keys().map(|pool| {
            state.queues().waiting(pool) + capacity::awaiting_host(state, pool).count()
        });
        gauge!("coordinator_runs_queued").set(queued.sum::<usize>() as f64);
        gauge!("coordinator_runs_live").set(state.live().len() as f64);
        // The archiver sets it on the leader, but not on a former leader.
        if !matches!(app.driver.role(), Role::Leader) {
            gauge!("coordinator_unarchived_runs")
                .set((state.runs().len() - state.live().len()) as f64);
        }
        let nodes = state.nodes().values().filter(|node| node.has_agent());
        gauge!("coordinator_nodes").set(nodes.count() as f64);
        gauge!("coordinator_outbox_records").set(state.outbox().len() as f64);
    });
    if let Some(disk) = app.blobs.disk_space() {
        gauge!("coordinator_disk_usable_bytes").set(disk.usable_bytes() as f64);
        gauge!("coordinator_disk_size_bytes").set(disk.total_bytes as f64);
    }
    if let Some(member) = &app.member {
        let ca = expiry_seconds(member.ca().certificate_pem());
        for (certificate, expiry) in [("ca", ca), ("cluster", member.identity.expiry_seconds())] {
            if let Some(expiry) = expiry {
                gauge!(EXPIRY_METRIC, "certificate" => certificate).set(expiry);
            }
        }
    }
}

fn record_raft(status: &GroupStatus, is_leader: bool) {
    gauge!("coordinator_raft_term").set(status.term as f64);
    gauge!("coordinator_raft_commit_index").set(status.commit_index as f64);
    gauge!("coordinator_raft_applied_index").set(status.applied_index as f64);
    // Only the leader knows how far the others are.
    if is_leader {
        for member in &status.members {
            let labels = [("member", member.id.to_string())];
            let lag = status
                .last_index
                .saturating_sub(member.matched_index.unwrap_or(0));
            gauge!("coordinator_member_up", &labels).set(u8::from(member.is_active == Some(true)));
            gauge!("coordinator_replication_lag_entries", &labels).set(lag as f64);
        }
    }
}
