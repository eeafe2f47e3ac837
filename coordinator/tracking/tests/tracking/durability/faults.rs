//! Disks that fill and databases that are locked while journals and books come in: what was acknowledged
//! is compared with what is there after a kill.

use crate::backends::{Place, on_each_database};
use crate::{append, numbered, points_line};
use coordinator_tracking::{AuditFilter, Database, Tracking, TrackingError};
use platform_e2e::{Answer, Load, Postgres, preconditions, skip, small_disk};
use platform_spec::{AuditEntry, OutboxBody, OutboxRecord};
use std::io::Write as _;
use std::path::Path;
use tempfile::TempDir;

/// Who sends at the same time: journals, and last the books.
const SENDERS: usize = 4;
const BOOKS: usize = SENDERS - 1;
/// Records in one call.
const AT_ONCE: u64 = 3;
/// Points of one journal record.
const POINTS: u64 = 50;

/// Sends journals and the books while `fault` breaks the store.
pub async fn sending(tracking: &Tracking, fault: impl AsyncFnOnce(&Load)) -> Load {
    let send = async |sender, next| send(tracking, sender, next).await;
    Load::during(SENDERS, send, fault).await
}

async fn send(tracking: &Tracking, sender: usize, next: u64) -> Answer {
    let next = next..next + AT_ONCE;
    let answer = if sender == BOOKS {
        let records: Vec<_> = next.map(audited).collect();
        tracking.export(&records).await
    } else {
        let line = |at| points_line(at, &key(sender), (at - 1) * POINTS, POINTS);
        let lines: String = next.map(line).collect();
        let appended = append(tracking, &writer(sender), &lines).await;
        appended.map(|(watermark, _)| watermark)
    };
    match answer {
        Ok(through) => Answer::Kept(through),
        Err(TrackingError::DiskFull | TrackingError::Unavailable(_)) => Answer::Refused,
        // A gap, say: the store has forgotten what it acknowledged.
        Err(error) => Answer::Failed(error.to_string()),
    }
}

/// Compares what was acknowledged with what a database holds, and answers what it says that it has lost. What is missing
/// without a word fails the test.
pub async fn losses(load: &Load, database: &Database) -> Vec<String> {
    let mut told = load.failures();
    let tracking = match Tracking::open(database).await {
        Ok(tracking) => tracking,
        Err(error) => {
            told.push(error.to_string());
            return told;
        }
    };
    for (sender, kept) in load.kept().into_iter().enumerate() {
        // The next record: a store that has forgotten some says so to whoever sends it.
        let through = match send(&tracking, sender, kept + 1).await {
            Answer::Kept(through) => through,
            Answer::Refused => panic!("sender {sender} is refused after the fault"),
            Answer::Failed(why) => {
                told.push(why);
                continue;
            }
        };
        assert!(through > kept, "{through} of {kept}");
        if sender == BOOKS {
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
                // `platform audit verify` names them, by the numbers that it does not find.
                Ok(missing) => told.push(format!("{missing} audit entries are missing")),
                Err(error) => told.push(error.to_string()),
            }
            continue;
        }
        match tracking.series("run-1", &key(sender), usize::MAX).await {
            Ok(series) => {
                let points = series.unwrap().points;
                assert_eq!(points.len() as u64, through * POINTS);
                assert!((0..).zip(&points).all(|(at, point)| *point == numbered(at)));
            }
            Err(error) => told.push(error.to_string()),
        }
    }
    tracking.close().await;
    told
}

pub fn key(sender: usize) -> String {
    format!("loss-{sender}")
}

fn writer(sender: usize) -> String {
    format!("w-{sender}")
}

fn audited(sequence: u64) -> OutboxRecord {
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

/// The files of an SQLite as `kill -9` leaves them. What connections share in memory is made again.
pub fn killed(folder: &Path) -> TempDir {
    let copy = tempfile::tempdir().unwrap();
    for name in ["tracking.sqlite", "tracking.sqlite-wal", "tracking.commits"] {
        std::fs::copy(folder.join(name), copy.path().join(name)).unwrap();
    }
    copy
}

/// Writes until nothing more fits.
pub fn fill(file: &Path) {
    let mut file = std::fs::File::create(file).unwrap();
    for piece in [64 << 10, 1] {
        while file.write_all(&vec![7; piece]).is_ok() {}
    }
}

#[test]
fn a_disk_that_fills_and_is_freed_again_costs_nothing_that_was_acknowledged() {
    if let Some(disk) = small_disk(64) {
        fill_and_free(&disk);
    }
}

#[tokio::main(flavor = "current_thread")]
async fn fill_and_free(disk: &Path) {
    let database = Database::sqlite(disk);
    let tracking = Tracking::open(&database).await.unwrap();
    let load = sending(&tracking, async |load| {
        for _ in 0..2 {
            fill(&disk.join("filler"));
            load.is_refused().await;
            assert!(
                tracking.run("run-1").await.unwrap().is_some(),
                "reads go on"
            );
            std::fs::remove_file(disk.join("filler")).unwrap();
            load.is_kept().await;
        }
    })
    .await;
    let left = killed(disk);
    assert_eq!(
        losses(&load, &Database::sqlite(left.path())).await,
        [] as [&str; 0]
    );
}

#[test]
fn a_full_disk_loses_nothing_acknowledged_on_postgres() {
    if !Postgres::require() {
        return;
    }
    // PostgreSQL refuses to run as root, and an unprivileged user namespace has no other user.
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
    let load = sending(&tracking, async |load| {
        fill(&disk.join("filler"));
        load.is_refused().await;
        std::fs::remove_file(disk.join("filler")).unwrap();
        // It may have ended by itself.
        server.stop();
        server.resume();
        load.is_kept().await;
    })
    .await;
    server.stop();
    server.resume();
    assert_eq!(losses(&load, &database).await, [] as [&str; 0]);
}

#[tokio::test]
async fn a_database_file_that_was_cut_is_told_of_and_shows_no_part_as_the_whole() {
    let place = Place::sqlite().unwrap();
    let tracking = place.open().await;
    sending(&tracking, async |_| {}).await;
    tracking.close().await;
    let file = place.file().unwrap();
    let whole = std::fs::read(&file).unwrap();
    for left in [whole.len() / 2, 9_000, 50] {
        std::fs::write(&file, &whole[..left]).unwrap();
        let read = async {
            let tracking = Tracking::open(&place.database()).await?;
            tracking.series("run-1", &key(0), usize::MAX).await
        };
        let refused = read.await.unwrap_err();
        assert!(refused.to_string().contains("damaged"), "{refused}");
    }
}

#[tokio::test]
async fn connections_that_end_in_the_middle_of_transactions_cost_nothing_that_was_acknowledged_on_postgres()
 {
    // Waits for a transaction, and ends it with its connection.
    const CUT: &str = "DO $$ DECLARE is_cut boolean; BEGIN \
         WHILE is_cut IS NOT TRUE LOOP \
             PERFORM pg_stat_clear_snapshot(); \
             SELECT bool_or(pg_terminate_backend(pid)) INTO is_cut FROM pg_stat_activity \
             WHERE datname = current_database() AND pid <> pg_backend_pid() \
             AND state IN ('active', 'idle in transaction') AND xact_start IS NOT NULL; \
         END LOOP; END $$";
    let Some(place) = Place::postgres() else {
        return;
    };
    let tracking = place.open().await;
    let load = sending(&tracking, async |load| {
        for _ in 0..10 {
            place.execute(CUT).await;
            load.is_kept().await;
        }
    })
    .await;
    assert_eq!(losses(&load, &place.database()).await, [] as [&str; 0]);
}

on_each_database!(a_lock_that_somebody_holds_delays_writes_and_loses_none);

/// A backup or an administrator's session may hold one.
async fn a_lock_that_somebody_holds_delays_writes_and_loses_none(place: Place) {
    let tracking = place.open().await;
    let (lock, release) = match place {
        Place::Sqlite(_) => ("BEGIN IMMEDIATE", "ROLLBACK"),
        Place::Postgres(_) => (
            "BEGIN; LOCK TABLE journal_writer, outbox_watermark IN EXCLUSIVE MODE",
            "ROLLBACK",
        ),
    };
    let load = sending(&tracking, async |load| {
        let mut other = place.session().await;
        for _ in 0..3 {
            other.execute(lock).await;
            let before = load.kept();
            for _ in 0..20 {
                assert!(
                    tracking.run("run-1").await.unwrap().is_some(),
                    "reads go on"
                );
            }
            // Answers to what was committed before may still have been on their way.
            let after = load.kept();
            let late = after
                .iter()
                .zip(&before)
                .map(|(after, before)| after - before);
            assert!(late.max() <= Some(AT_ONCE), "{before:?}, then {after:?}");
            other.execute(release).await;
            load.is_kept().await;
        }
        other.close().await;
    })
    .await;
    assert_eq!(losses(&load, &place.database()).await, [] as [&str; 0]);
}
