//! A PostgreSQL that goes away and comes back: nobody restarts anything, and nothing is missing.

use crate::{append, found, newest, numbered, points_line, steps};
use coordinator_tracking::{Database, Tracking, TrackingError};
use futures::FutureExt as _;
use futures::future::join_all;
use platform_e2e::Postgres;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Between two questions, so that those who answer have the processor.
const PAUSE: Duration = Duration::from_millis(10);

/// Asks until the store answers again; what it says meanwhile is that it is unavailable.
async fn when_back<T>(ask: impl AsyncFn() -> Result<T, TrackingError>) -> T {
    let began = Instant::now();
    loop {
        match ask().await {
            Ok(answer) => return answer,
            Err(TrackingError::Unavailable(_)) => {}
            Err(error) => panic!("{error}"),
        }
        assert!(
            began.elapsed() < Duration::from_secs(60),
            "it never came back"
        );
        tokio::time::sleep(PAUSE).await;
    }
}

/// Does something with the server beside what the test goes on doing.
async fn beside(server: &Arc<Postgres>, act: fn(&Postgres)) {
    let server = server.clone();
    tokio::task::spawn_blocking(move || act(&server))
        .await
        .unwrap();
}

#[tokio::test]
async fn a_database_that_restarts_under_load_loses_nothing_and_nobody_else_restarts_on_postgres() {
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
            (watermark, _) = when_back(async || append(tracking, key, &lines).await).await;
        }
    });
    let restarts = async {
        let stored = async || {
            let (metrics, _) = tracking.latest("run-1").await?;
            Ok(metrics.get("loss-0").map_or(0, |latest| latest.count))
        };
        for _ in 0..3 {
            beside(&server, Postgres::stop).await;
            let away = tracking.run("run-1").await;
            assert!(
                matches!(away, Err(TrackingError::Unavailable(_))),
                "{away:?}"
            );
            beside(&server, Postgres::resume).await;
            let before = when_back(stored).await;
            while when_back(stored).await == before && before < RECORDS {
                tokio::time::sleep(PAUSE).await;
            }
        }
    };
    tokio::join!(join_all(senders), restarts);
    for key in &keys {
        let series = tracking.series("run-1", key, usize::MAX).await;
        let points = series.unwrap().unwrap().points;
        assert_eq!(points, (0..RECORDS).map(numbered).collect::<Vec<_>>());
    }
}

#[tokio::test]
async fn a_coordinator_starts_while_the_database_is_away_but_not_with_a_wrong_password_on_postgres()
{
    let Some(server) = Postgres::start().map(Arc::new) else {
        return;
    };
    let url = server.database();
    beside(&server, Postgres::stop).await;
    let tracking = Tracking::open(&Database::postgres(&url).unwrap())
        .await
        .unwrap();
    let refused = append(&tracking, "w-1", &points_line(1, "a", 0, 1)).await;
    assert!(
        matches!(refused, Err(TrackingError::Unavailable(_))),
        "{refused:?}"
    );
    // While the outage is known, a read fails at its first poll and a write gets the same stored error:
    // neither waits for a connection.
    let read = found(&tracking, &newest(1, None)).now_or_never();
    assert_eq!(read.expect("the read does not wait").err(), refused.err());
    beside(&server, Postgres::resume).await;
    when_back(async || append(&tracking, "w-1", &points_line(1, "a", 0, 1)).await).await;
    assert_eq!(steps(&tracking, "a").await, [0]);

    let wrong = Database::postgres(&url.replace("p%2F4ss", "wr0ng")).unwrap();
    let Err(refused) = Tracking::open(&wrong).await else {
        panic!("a wrong password was taken");
    };
    assert!(matches!(refused, TrackingError::Unusable(_)), "{refused}");
    assert!(!refused.to_string().contains("wr0ng"), "{refused}");
}
