//! Injects full disks and held locks under load, then checks that acknowledged data survives a crash.

use crate::backends::{TestDatabase, on_each_database};
use crate::{append, point_at, points_line};
use coordinator_tracking::{AuditFilter, Database, Tracking, TrackingError};
use platform_e2e::{Load, Postgres, WriteOutcome, preconditions, skip, small_disk};
use platform_spec::{AuditEntry, OutboxBody, OutboxRecord};
use std::io::Write as _;
use std::path::Path;
use tempfile::TempDir;

/// Number of concurrent senders. The last one exports the outbox, and the others append journals.
const SENDERS: usize = 4;
const OUTBOX_SENDER: usize = SENDERS - 1;
const RECORDS_PER_CALL: u64 = 3;
const POINTS_PER_RECORD: u64 = 50;

/// Sends journal and outbox records while `fault` runs.
pub async fn under_load(tracking: &Tracking, fault: impl AsyncFnOnce(&Load)) -> Load {
    let send = async |sender, next| send(tracking, sender, next).await;
    Load::during(SENDERS, send, fault).await
}

async fn send(tracking: &Tracking, sender: usize, next: u64) -> WriteOutcome {
    let next = next..next + RECORDS_PER_CALL;
    let result = if sender == OUTBOX_SENDER {
        let records: Vec<_> = next.map(audit_record).collect();
        tracking.export(&records).await
    } else {
        let line = |at| {
            points_line(
                at,
                &key(sender),
                (at - 1) * POINTS_PER_RECORD,
                POINTS_PER_RECORD,
            )
        };
        let lines: String = next.map(line).collect();
        let appended = append(tracking, &writer(sender), &lines).await;
        appended.map(|(watermark, _)| watermark)
    };
    match result {
        Ok(through) => WriteOutcome::Acknowledged(through),
        Err(TrackingError::DiskFull | TrackingError::Unavailable(_)) => WriteOutcome::Rejected,
        // Any other error is a failure. A sequence gap, for example, means that acknowledged records were lost.
        Err(error) => WriteOutcome::Failed(error.to_string()),
    }
}

/// Compares acknowledged with stored data, and returns the losses that the store reports. Panics on silent loss.
pub async fn reported_losses(load: &Load, database: &Database) -> Vec<String> {
    let mut reported = load.failures();
    let tracking = match Tracking::open(database).await {
        Ok(tracking) => tracking,
        Err(error) => {
            reported.push(error.to_string());
            return reported;
        }
    };
    for (sender, acked) in load.acknowledged().into_iter().enumerate() {
        // Send the next record: a store that lost earlier ones reports a gap.
        let through = match send(&tracking, sender, acked + 1).await {
            WriteOutcome::Acknowledged(through) => through,
            WriteOutcome::Rejected => panic!("sender {sender} is still rejected after the fault"),
            WriteOutcome::Failed(reason) => {
                reported.push(reason);
                continue;
            }
        };
        assert!(through > acked, "{through} of {acked}");
        if sender == OUTBOX_SENDER {
            let all = AuditFilter {
                after: Some(0),
                ..AuditFilter::default()
            };
            let read = tracking.audit(&all, 10_000).await.map(|entries| {
                assert_eq!(entries.last().unwrap().sequence, through);
                through - entries.len() as u64
            });
            match read {
                Ok(0) => {}
                // `platform audit verify` reports these as missing sequence numbers.
                Ok(missing) => reported.push(format!("{missing} audit entries are missing")),
                Err(error) => reported.push(error.to_string()),
            }
            continue;
        }
        match tracking.series("run-1", &key(sender), usize::MAX).await {
            Ok(series) => {
                let points = series.unwrap().points;
                assert_eq!(points.len() as u64, through * POINTS_PER_RECORD);
                assert!((0..).zip(&points).all(|(at, point)| *point == point_at(at)));
            }
            Err(error) => reported.push(error.to_string()),
        }
    }
    tracking.close().await;
    reported
}

pub fn key(sender: usize) -> String {
    format!("loss-{sender}")
}

fn writer(sender: usize) -> String {
    format!("w-{sender}")
}

fn audit_record(sequence: u64) -> OutboxRecord {
    OutboxRecord {
        sequence,
        at_us: sequence,
        body: OutboxBody::Audit(AuditEntry {
            sequence,
            at_us: sequence,
            actor: "user:ana".into(),
            action: "run.submit".into(),
            subject: format!("run-{sequence}"),
            detail: "{}".into(),
            previous: "00".into(),
            hash: "ff".into(),
        }),
    }
}

/// Copies the SQLite files as `kill -9` would leave them. SQLite rebuilds the shared-memory file.
pub fn crash_image(folder: &Path) -> TempDir {
    let copy = tempfile::tempdir().unwrap();
    for name in ["tracking.sqlite", "tracking.sqlite-wal", "tracking.commits"] {
        std::fs::copy(folder.join(name), copy.path().join(name)).unwrap();
    }
    copy
}

/// Writes to `file` until the disk is full.
pub fn fill_disk(file: &Path) {
    let mut file = std::fs::File::create(file).unwrap();
    for piece in [64 << 10, 1] {
        while file.write_all(&vec![7; piece]).is_ok() {}
    }
}

#[test]
fn temporarily_full_disk_loses_no_acknowledged_data() {
    if let Some(disk) = small_disk(64) {
        fill_and_free(&disk);
    }
}

#[tokio::main(flavor = "current_thread")]
async fn fill_and_free(disk: &Path) {
    let database = Database::sqlite(disk);
    let tracking = Tracking::open(&database).await.unwrap();
    let load = under_load(&tracking, async |load| {
        for _ in 0..2 {
            fill_disk(&disk.join("filler"));
            load.wait_for_rejections().await;
            assert!(
                tracking.run("run-1").await.unwrap().is_some(),
                "reads should still succeed"
            );
            std::fs::remove_file(disk.join("filler")).unwrap();
            load.wait_for_acks().await;
        }
    })
    .await;
    let crashed = crash_image(disk);
    assert_eq!(
        reported_losses(&load, &Database::sqlite(crashed.path())).await,
        [] as [&str; 0]
    );
}

#[test]
fn full_disk_loses_no_acknowledged_data_on_postgres() {
    if !Postgres::require() {
        return;
    }
    // Require real root to switch users: PostgreSQL refuses to run as root, the only user in an unprivileged user
    // namespace.
    if !preconditions::is_root() {
        return skip("needs root");
    }
    if let Some(disk) = small_disk(256) {
        fill_under_postgres(&disk);
    }
}

#[tokio::main(flavor = "current_thread")]
async fn fill_under_postgres(disk: &Path) {
    let server = Postgres::start_in(disk);
    let database = Database::postgres(&server.database()).unwrap();
    let tracking = Tracking::open(&database).await.unwrap();
    let load = under_load(&tracking, async |load| {
        fill_disk(&disk.join("filler"));
        load.wait_for_rejections().await;
        std::fs::remove_file(disk.join("filler")).unwrap();
        // Restart PostgreSQL, which may have exited because of the full disk.
        server.stop();
        server.resume();
        load.wait_for_acks().await;
    })
    .await;
    server.stop();
    server.resume();
    assert_eq!(reported_losses(&load, &database).await, [] as [&str; 0]);
}

#[tokio::test]
async fn truncated_database_file_is_reported_as_damaged() {
    let db = TestDatabase::sqlite().unwrap();
    let tracking = db.open().await;
    under_load(&tracking, async |_| {}).await;
    tracking.close().await;
    let file = db.file().unwrap();
    let intact = std::fs::read(&file).unwrap();
    for length in [intact.len() / 2, 9_000, 50] {
        std::fs::write(&file, &intact[..length]).unwrap();
        let read = async {
            let tracking = Tracking::open(&db.database()).await?;
            tracking.series("run-1", &key(0), usize::MAX).await
        };
        let error = read.await.unwrap_err();
        assert!(error.to_string().contains("damaged"), "{error}");
    }
}

#[tokio::test]
async fn disconnects_mid_transaction_lose_no_acknowledged_data_on_postgres() {
    // Waits for an open transaction and terminates its connection.
    const TERMINATE_SQL: &str = "DO $$ DECLARE is_cut boolean; BEGIN \
         WHILE is_cut IS NOT TRUE LOOP \
             PERFORM pg_stat_clear_snapshot(); \
             SELECT bool_or(pg_terminate_backend(pid)) INTO is_cut FROM pg_stat_activity \
             WHERE datname = current_database() AND pid <> pg_backend_pid() \
             AND state IN ('active', 'idle in transaction') AND xact_start IS NOT NULL; \
         END LOOP; END $$";
    let Some(db) = TestDatabase::postgres() else {
        return;
    };
    let tracking = db.open().await;
    let load = under_load(&tracking, async |load| {
        for _ in 0..10 {
            db.execute(TERMINATE_SQL).await;
            load.wait_for_acks().await;
        }
    })
    .await;
    assert_eq!(
        reported_losses(&load, &db.database()).await,
        [] as [&str; 0]
    );
}

on_each_database!(external_lock_delays_writes_without_losing_them);

/// Another program, such as a backup or an administrator's session, may lock the database.
async fn external_lock_delays_writes_without_losing_them(db: TestDatabase) {
    let tracking = db.open().await;
    let (lock, release) = match db {
        TestDatabase::Sqlite(_) => ("BEGIN IMMEDIATE", "ROLLBACK"),
        TestDatabase::Postgres(_) => (
            "BEGIN; LOCK TABLE journal_writer, outbox_watermark IN EXCLUSIVE MODE",
            "ROLLBACK",
        ),
    };
    let load = under_load(&tracking, async |load| {
        let mut other = db.session().await;
        for _ in 0..3 {
            other.execute(lock).await;
            let before = load.acknowledged();
            for _ in 0..20 {
                assert!(
                    tracking.run("run-1").await.unwrap().is_some(),
                    "reads should still succeed"
                );
            }
            // Allow one more acknowledged call per sender: the reply to an earlier commit may have been in flight.
            let after = load.acknowledged();
            let late = after
                .iter()
                .zip(&before)
                .map(|(after, before)| after - before);
            assert!(
                late.max() <= Some(RECORDS_PER_CALL),
                "{before:?}, then {after:?}"
            );
            other.execute(release).await;
            load.wait_for_acks().await;
        }
        other.close().await;
    })
    .await;
    assert_eq!(
        reported_losses(&load, &db.database()).await,
        [] as [&str; 0]
    );
}
