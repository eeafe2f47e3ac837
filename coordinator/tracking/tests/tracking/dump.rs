//! Dump and restore, both within one backend and between SQLite and PostgreSQL.

use crate::accounting::restore::submitted;
use crate::backends::{TestDatabase, on_each_database};
use crate::{ana, append, points_line, steps};
use bytes::Bytes;
use coordinator_tracking::{Tracking, TrackingError, check_dump};
use futures::TryStreamExt as _;

on_each_database!(
    dump_and_restore_round_trip,
    restore_is_atomic_and_matches_snapshot
);

async fn dump(tracking: &Tracking) -> String {
    let chunks: Vec<Bytes> = tracking.dump().await.unwrap().try_collect().await.unwrap();
    String::from_utf8(chunks.concat()).unwrap()
}

/// Dumps an SQLite database that has every column type and more rows than fit in one insert.
async fn sample() -> String {
    let source = TestDatabase::sqlite().unwrap();
    let tracking = source.open().await;
    let records: Vec<_> = (1..=450).map(|sequence| submitted(sequence, 10)).collect();
    tracking.export(&records).await.unwrap();
    append(&tracking, "w-1", &points_line(1, "loss", 0, 3))
        .await
        .unwrap();
    source.execute(
        "INSERT INTO ledger VALUES (7, 1, 1, 'größe \"a\"\\\n', 1, 0, '007', '', 'null', 'n', NULL, NULL, TRUE, \
         -9223372036854775807, 9223372036854775807, '{\"a\": 1.0}', NULL, 0, 0, 0); \
         INSERT INTO artifact SELECT id, 'weights', hex(zeroblob(32)), 1 FROM tracked_run",
    ).await;
    dump(&tracking).await
}

async fn restore(db: &TestDatabase, dump: &str, outbox_sequence: u64) -> Result<(), TrackingError> {
    db.database()
        .restore(&mut dump.as_bytes(), outbox_sequence)
        .await
}

async fn dump_and_restore_round_trip(db: TestDatabase) {
    let original = sample().await;
    restore(&db, &original, 450).await.unwrap();
    let tracking = db.open().await;
    assert_eq!(steps(&tracking, "loss").await, [0, 1, 2]);
    assert_eq!(tracking.referenced_blobs().await.unwrap(), [[0; 32]].into());

    let back = TestDatabase::sqlite().unwrap();
    restore(&back, &dump(&tracking).await, 450).await.unwrap();
    assert_eq!(dump(&back.open().await).await, original);
    let tables =
        "SELECT COUNT(*) FROM sqlite_master WHERE type = 'table' AND name <> '_sqlx_migrations'";
    assert_eq!(
        original.matches("\"table\":").count() as i64,
        back.query_scalar(tables).await
    );

    // Generated ids continue after the restored ones.
    let lines = points_line(1, "loss", 0, 1).into();
    tracking
        .append_journal("run-2", &ana("research"), "w-1", lines)
        .await
        .unwrap();
}

async fn restore_is_atomic_and_matches_snapshot(db: TestDatabase) {
    let original = sample().await;
    let (truncated, _) = original.trim_end().rsplit_once('\n').unwrap();
    assert!(check_dump(&mut truncated.as_bytes()).is_err());
    let error = restore(&db, truncated, 2).await.unwrap_err();
    assert!(error.to_string().contains("truncated"), "{error}");

    restore(&db, &original, 2).await.unwrap();
    let again = restore(&db, &original, 2).await;
    assert!(matches!(again, Err(TrackingError::Exists(_))), "{again:?}");
    // The restored cluster produces a different record 3.
    assert_eq!(db.open().await.export(&[submitted(3, 99)]).await, Ok(3));
    assert_eq!(db.query_scalar("SELECT COUNT(*) FROM audit").await, 3);
}
