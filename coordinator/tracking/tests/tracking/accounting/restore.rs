//! Tests the SQL in docs/maintain.md that repairs a database that is newer or older than its restored cluster.

use super::audit::audit_after;
use crate::backends::TestDatabase;
use crate::{ana, append, newest, points_line, search_ids, steps};
use bytes::Bytes;
use coordinator_tracking::TrackingError;
use platform_spec::{AuditEntry, OutboxBody, OutboxRecord};
use sqlx::AssertSqlSafe;

const MANUAL: &str = include_str!("../../../../../docs/maintain.md");

/// Builds record N, an audit entry for the submission of run N.
pub fn submitted(sequence: u64, at_us: u64) -> OutboxRecord {
    OutboxRecord {
        sequence,
        at_us,
        body: OutboxBody::Audit(AuditEntry {
            sequence,
            at_us,
            actor: "user:ana".into(),
            action: "run.submit".into(),
            subject: format!("run-{sequence}"),
            detail: "{}".into(),
            previous: "00".into(),
            hash: "ff".into(),
        }),
    }
}

/// Returns an SQL block from docs/maintain.md, expanded as by `psql --set record=RECORD`.
fn repair_sql(block: usize, record: u64) -> AssertSqlSafe<String> {
    let statements = MANUAL.split("```sql").nth(block).unwrap();
    let statements = statements.split("```").next().unwrap();
    AssertSqlSafe(statements.replace(":record", &record.to_string()))
}

#[tokio::test]
async fn repair_of_database_behind_coordinator_records_missing_range_on_postgres() {
    let Some(db) = TestDatabase::postgres() else {
        return;
    };
    let tracking = db.open().await;
    tracking.export(&[submitted(1, 10)]).await.unwrap();
    let next = [submitted(7, 70)];
    let behind = TrackingError::Behind {
        stored: 1,
        first: 7,
    };
    assert_eq!(tracking.export(&next).await, Err(behind));
    db.execute(repair_sql(2, 7)).await;
    assert_eq!(tracking.export(&next).await, Ok(7));
    let gap = tracking.accounting_gap(0, 7, 99).await.unwrap().unwrap();
    assert_eq!((gap.records, gap.since_us), (5, 10));
}

#[tokio::test]
async fn repair_of_database_ahead_of_coordinator_keeps_tracked_runs_on_postgres() {
    let Some(db) = TestDatabase::postgres() else {
        return;
    };
    let tracking = db.open().await;
    let original: Vec<_> = (1..=4).map(|sequence| submitted(sequence, 10)).collect();
    tracking.export(&original).await.unwrap();
    let model = r#"{"s":1,"k":"model","name":"churn","framework":"x","manifest":{},"files":[]}"#;
    for run in ["run-1", "run-2", "run-3", "run-3.ab"] {
        let lines = Bytes::from(format!("{model}\n"));
        tracking
            .append_journal(run, &ana("research"), "w-1", lines)
            .await
            .unwrap();
    }
    append(&tracking, "w-2", &points_line(1, "a", 0, 3))
        .await
        .unwrap();

    // The snapshot was taken after record 2, so the cluster produces a different record 3.
    let restored = [submitted(2, 10), submitted(3, 99)];
    let rejected = tracking.export(&restored).await;
    assert_eq!(rejected, Err(TrackingError::Diverged { sequence: 3 }));
    db.execute(repair_sql(1, 3)).await;
    assert_eq!(tracking.export(&restored).await, Ok(3));
    let entries = audit_after(&tracking, 0).await;
    let times: Vec<u64> = entries.iter().map(|entry| entry.at_us).collect();
    assert_eq!(times, [10, 10, 99]);

    assert_eq!(steps(&tracking, "a").await, [0, 1, 2]);
    let mut runs = search_ids(&tracking, &newest(10, None)).await.unwrap();
    runs.sort();
    assert_eq!(runs, ["run-1", "run-2", "run-3", "run-3.ab"]);
    let model = tracking.model("churn").await.unwrap().unwrap();
    assert_eq!(model.versions.len(), 4);
}
