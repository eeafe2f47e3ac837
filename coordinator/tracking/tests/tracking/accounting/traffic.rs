//! Stored model traffic: deduplication, queries by model and time, and three-month retention.

use crate::backends::{TestDatabase, on_each_database};
use platform_spec::{ModelName, OutboxBody, OutboxRecord, TrafficRow};

on_each_database!(traffic_is_queryable_and_expires_after_three_months);

const MINUTE_US: u64 = 60 * 1_000_000;

fn record(sequence: u64, model: &str, version: u64, minute: u64) -> OutboxRecord {
    OutboxRecord {
        sequence,
        at_us: (minute + 1) * MINUTE_US,
        body: OutboxBody::Traffic(TrafficRow {
            model: ModelName::new(model).unwrap(),
            version,
            from_us: minute * MINUTE_US,
            until_us: (minute + 1) * MINUTE_US,
            requests: 100 + sequence,
            errors: 1,
            p50_us: 2_000,
            p99_us: 9_000,
        }),
    }
}

async fn traffic_is_queryable_and_expires_after_three_months(db: TestDatabase) {
    let tracking = db.open().await;
    let records = [
        record(1, "churn", 1, 0),
        record(2, "churn", 1, 1),
        record(3, "churn", 2, 1),
        record(4, "fraud", 1, 1),
        record(5, "churn", 2, 2),
    ];
    tracking.export(&records).await.unwrap();
    tracking.export(&records).await.unwrap();
    let query = async |since_us, until_us| {
        let churn = ModelName::new("churn").unwrap();
        let rows = tracking.traffic(&churn, since_us, until_us, 10).await;
        let rows = rows.unwrap().into_iter();
        rows.map(|row| (row.version, row.requests))
            .collect::<Vec<_>>()
    };
    let all = [(1, 101), (1, 102), (2, 103), (2, 105)];
    assert_eq!(query(0, 9 * MINUTE_US).await, all);
    let instant_us = MINUTE_US + MINUTE_US / 2;
    assert_eq!(
        query(instant_us, instant_us).await,
        [(1, 102), (2, 103)],
        "should return the versions serving at that instant"
    );
    let quarter = 93 * 24 * 60;
    tracking
        .export(&[record(6, "churn", 3, quarter)])
        .await
        .unwrap();
    assert_eq!(query(0, u64::MAX >> 1).await, [(3, 106)]);
}
