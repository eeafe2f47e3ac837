//! The store recovers from a PostgreSQL outage without a restart and without data loss.

use crate::{append, newest, point_at, points_line, search_ids, steps};
use coordinator_tracking::{Database, Tracking, TrackingError};
use futures::FutureExt as _;
use futures::future::join_all;
use platform_e2e::Postgres;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Delay between polls, so that they do not starve the server of CPU.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

async fn retry_while_unavailable<T>(operation: impl AsyncFn() -> Result<T, TrackingError>) -> T {
    let started = Instant::now();
    loop {
        match operation().await {
            Ok(value) => return value,
            Err(TrackingError::Unavailable(_)) => {}
            Err(error) => panic!("{error}"),
        }
        assert!(
            started.elapsed() < Duration::from_secs(60),
            "timed out waiting for the store to recover"
        );
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Runs a blocking server operation without stalling the test's other tasks.
async fn run_blocking(server: &Arc<Postgres>, action: fn(&Postgres)) {
    let server = server.clone();
    tokio::task::spawn_blocking(move || action(&server))
        .await
        .unwrap();
}

#[tokio::test]
async fn database_restart_under_load_loses_no_data_on_postgres() {
    const RECORDS: u64 = 1_500;
    let Some(server) = Postgres::start().map(Arc::new) else {
        return;
    };
    let database = Database::postgres(&server.database()).unwrap();
    let tracking = &Tracking::open(&database).await.unwrap();
    let keys: Vec<String> = (0..4).map(|sender| format!("loss-{sender}")).collect();
    let senders = keys.iter().map(async |key| {
        let mut watermark = 0;
        while watermark < RECORDS {
            let lines: String = (watermark + 1..=RECORDS.min(watermark + 5))
                .map(|at| points_line(at, key, at - 1, 1))
                .collect();
            (watermark, _) =
                retry_while_unavailable(async || append(tracking, key, &lines).await).await;
        }
    });
    let restarts = async {
        let stored = async || {
            let (metrics, _) = tracking.latest("run-1").await?;
            Ok(metrics.get("loss-0").map_or(0, |latest| latest.count))
        };
        for _ in 0..3 {
            run_blocking(&server, Postgres::stop).await;
            let during_outage = tracking.run("run-1").await;
            assert!(
                matches!(during_outage, Err(TrackingError::Unavailable(_))),
                "{during_outage:?}"
            );
            run_blocking(&server, Postgres::resume).await;
            let before = retry_while_unavailable(stored).await;
            while retry_while_unavailable(stored).await == before && before < RECORDS {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    };
    tokio::join!(join_all(senders), restarts);
    for key in &keys {
        let series = tracking.series("run-1", key, usize::MAX).await;
        let points = series.unwrap().unwrap().points;
        assert_eq!(points, (0..RECORDS).map(point_at).collect::<Vec<_>>());
    }
}

#[tokio::test]
async fn open_tolerates_outage_but_not_wrong_password_on_postgres() {
    let Some(server) = Postgres::start().map(Arc::new) else {
        return;
    };
    let url = server.database();
    run_blocking(&server, Postgres::stop).await;
    let tracking = Tracking::open(&Database::postgres(&url).unwrap())
        .await
        .unwrap();
    let failure = append(&tracking, "w-1", &points_line(1, "a", 0, 1)).await;
    assert!(
        matches!(failure, Err(TrackingError::Unavailable(_))),
        "{failure:?}"
    );
    // While the outage is known, a read fails at its first poll and a write gets the same stored error:
    // neither waits for a connection.
    let read = search_ids(&tracking, &newest(1, None)).now_or_never();
    assert_eq!(
        read.expect("the read should fail without waiting").err(),
        failure.err()
    );
    run_blocking(&server, Postgres::resume).await;
    retry_while_unavailable(async || append(&tracking, "w-1", &points_line(1, "a", 0, 1)).await)
        .await;
    assert_eq!(steps(&tracking, "a").await, [0]);

    let wrong = Database::postgres(&url.replace("p%2F4ss", "wr0ng")).unwrap();
    let Err(failure) = Tracking::open(&wrong).await else {
        panic!("a wrong password was accepted");
    };
    assert!(matches!(failure, TrackingError::Unusable(_)), "{failure}");
    assert!(!failure.to_string().contains("wr0ng"), "{failure}");
}
