//! Truncated or corrupted databases: acknowledged data is either intact or reported as lost.

use super::faults::{crash_image, key, reported_losses, under_load};
use crate::backends::{TestDatabase, on_each_database};
use crate::{append, point_at, points_line};
use coordinator_tracking::{Database, Tracking, TrackingError};
use platform_e2e::Postgres;
use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

const POINTS_PER_RECORD: u64 = 400;
/// Enough journal records for metric chunks to span several SQLite pages, but too few to trigger a WAL checkpoint.
const RECORDS: u64 = 20;

async fn write_records(tracking: &Tracking) {
    for at in 1..=RECORDS {
        let line = points_line(at, "loss", (at - 1) * POINTS_PER_RECORD, POINTS_PER_RECORD);
        append(tracking, "w-1", &line).await.unwrap();
    }
}

/// Returns the number of stored points, and checks that they are a prefix of those written.
async fn stored_points(database: &Database) -> Result<u64, TrackingError> {
    let tracking = Tracking::open(database).await?;
    let series = tracking.series("run-1", "loss", usize::MAX).await;
    // Close even after an error, because the test is about to modify the files.
    tracking.close().await;
    let points = series?.map_or(Vec::new(), |series| series.points);
    assert!((0..).zip(&points).all(|(at, point)| *point == point_at(at)));
    Ok(points.len() as u64)
}

#[tokio::test]
async fn detects_truncated_corrupt_or_missing_sqlite_wal() {
    let folder = tempfile::tempdir().unwrap();
    let tracking = Tracking::open(&Database::sqlite(folder.path()))
        .await
        .unwrap();
    write_records(&tracking).await;
    let crashed = crash_image(folder.path());
    let wal = fs::read(crashed.path().join("tracking.sqlite-wal")).unwrap();
    assert_eq!(
        stored_points(&Database::sqlite(crashed.path())).await,
        Ok(RECORDS * POINTS_PER_RECORD)
    );

    let changed = (0..wal.len()).step_by(wal.len() / 15).map(|at| {
        let mut changed = wal.clone();
        changed[at] ^= 1;
        Some(changed)
    });
    let cut = [wal.len() - 1, wal.len() / 2, 0].map(|length| Some(wal[..length].to_vec()));
    for (number, damaged) in changed.chain(cut).chain([None]).enumerate() {
        let crashed = crash_image(folder.path());
        let (file, database) = (
            crashed.path().join("tracking.sqlite-wal"),
            Database::sqlite(crashed.path()),
        );
        match damaged {
            Some(bytes) => fs::write(&file, bytes).unwrap(),
            None => fs::remove_file(&file).unwrap(),
        }
        // The first failed open must change nothing, so the second reports the same error.
        for _ in 0..2 {
            let error = stored_points(&database).await.unwrap_err().to_string();
            assert!(
                error.contains("acknowledged transactions are missing"),
                "{number}: {error}"
            );
        }
        // Apply the remedy that the error suggests.
        fs::remove_file(crashed.path().join("tracking.commits")).unwrap();
        assert!(stored_points(&database).await.unwrap() < RECORDS * POINTS_PER_RECORD);
        assert!(
            stored_points(&database).await.is_ok(),
            "the commit counter should be reset"
        );
    }
}

#[tokio::test]
async fn corrupt_sqlite_page_never_yields_wrong_metric_values() {
    let folder = tempfile::tempdir().unwrap();
    let database = Database::sqlite(folder.path());
    let tracking = Tracking::open(&database).await.unwrap();
    write_records(&tracking).await;
    tracking.close().await;
    let file = folder.path().join("tracking.sqlite");
    let intact = fs::read(&file).unwrap();
    let mut reported = 0;
    for page in 0..intact.len() / 8192 {
        let mut damaged = intact.clone();
        // Corrupt the second half of the page, where SQLite keeps the first rows or the middle of a long row.
        scramble(
            &mut damaged[page * 8192 + 4096..(page + 1) * 8192],
            page as u64,
        );
        fs::write(&file, damaged).unwrap();
        let _ = fs::remove_file(folder.path().join("tracking.sqlite-wal"));
        match stored_points(&database).await {
            Ok(points) => assert_eq!(points, RECORDS * POINTS_PER_RECORD, "page {page}"),
            Err(error) => {
                reported += 1;
                assert!(
                    error.to_string().contains("damaged"),
                    "page {page}: {error}"
                );
            }
        }
    }
    assert!(reported > 5, "{reported}");
}

/// Fills `bytes` with deterministic pseudo-random data.
fn scramble(bytes: &mut [u8], seed: u64) {
    let mut state = seed.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    for byte in bytes {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        *byte = state as u8;
    }
}

on_each_database!(corrupt_chunk_does_not_affect_other_data);

async fn corrupt_chunk_does_not_affect_other_data(db: TestDatabase) {
    let tracking = db.open().await;
    let begin = match db {
        TestDatabase::Sqlite(_) => "BEGIN IMMEDIATE",
        // Also block readers, which could write the chunk back intact.
        TestDatabase::Postgres(_) => "BEGIN; LOCK TABLE chunk IN ACCESS EXCLUSIVE MODE",
    };
    let load = under_load(&tracking, async |load| {
        let mut disk = db.session().await;
        for statement in [
            begin,
            "CREATE TABLE saved AS SELECT * FROM chunk \
             WHERE series_id = (SELECT id FROM series WHERE name = 'loss-0')",
            "UPDATE chunk SET packed = substr(packed, 1, 9) \
             WHERE series_id = (SELECT id FROM series WHERE name = 'loss-0')",
            "COMMIT",
        ] {
            disk.execute(statement).await;
        }
        disk.close().await;
        load.wait_for_acks().await;
    })
    .await;
    let error = tracking.series("run-1", &key(0), usize::MAX).await;
    let error = error.unwrap_err().to_string();
    assert!(
        error.contains("\"loss-0\" of run-1") && error.contains("at point 0 of"),
        "{error}"
    );
    db.execute(
        "UPDATE chunk SET packed = (SELECT packed FROM saved \
             WHERE saved.series_id = chunk.series_id AND saved.first_point = chunk.first_point) \
             WHERE EXISTS (SELECT 1 FROM saved \
             WHERE saved.series_id = chunk.series_id AND saved.first_point = chunk.first_point)",
    )
    .await;
    assert_eq!(
        reported_losses(&load, &db.database()).await,
        [] as [&str; 0]
    );
}

/// Corruption applied to a file that is in use.
#[derive(Debug, Clone, Copy)]
enum Damage {
    /// Removes the second half of the file.
    Truncate,
    Overwrite,
}

impl Damage {
    fn apply(self, path: &Path) {
        let file = fs::File::options().write(true).open(path).unwrap();
        let middle = file.metadata().unwrap().len() / 2;
        match self {
            Self::Truncate => file.set_len(middle).unwrap(),
            Self::Overwrite => {
                let mut bytes = [0; 4 * 8192];
                scramble(&mut bytes, middle);
                let page_offset = middle - middle % 8192;
                file.write_all_at(&bytes, page_offset).unwrap();
            }
        }
    }
}

/// Returns whether every error names the missing data or the remedy.
fn are_actionable(losses: &[String]) -> bool {
    let is_actionable =
        |loss: &String| loss.contains("from a backup") || loss.contains("are missing");
    losses.iter().all(is_actionable)
}

#[tokio::test]
async fn disk_damage_under_load_is_reported_on_sqlite() {
    for name in ["tracking.sqlite", "tracking.sqlite-wal"] {
        for damage in [Damage::Truncate, Damage::Overwrite] {
            let db = TestDatabase::sqlite().unwrap();
            let folder = db.file().unwrap().parent().unwrap().to_owned();
            let tracking = db.open().await;
            let load = under_load(&tracking, async |load| {
                // Move the data from SQLite's write-ahead log into the database file.
                db.execute("PRAGMA wal_checkpoint(TRUNCATE)").await;
                load.wait_for_acks().await;
                damage.apply(&folder.join(name));
                load.wait_for_responses().await;
            })
            .await;
            let crashed = crash_image(&folder);
            let reported = reported_losses(&load, &Database::sqlite(crashed.path())).await;
            assert!(
                are_actionable(&reported),
                "{name} {damage:?}: {reported:#?}"
            );
        }
    }
}

#[tokio::test]
async fn disk_damage_under_load_is_reported_on_postgres() {
    let Some(server) = Postgres::start() else {
        return;
    };
    for table in ["chunk", "audit"] {
        for damage in [Damage::Truncate, Damage::Overwrite] {
            let url = server.database();
            let database = Database::postgres(&url).unwrap();
            let tracking = Tracking::open(&database).await.unwrap();
            let load = under_load(&tracking, async |load| {
                for _ in 0..20 {
                    load.wait_for_acks().await;
                }
                damage.apply(&server.table_file(&url, table));
                load.wait_for_responses().await;
                // Restart the server, because its cache would hide the damage.
                server.stop();
                server.resume();
            })
            .await;
            let reported = reported_losses(&load, &database).await;
            assert!(
                are_actionable(&reported),
                "{table} {damage:?}: {reported:#?}"
            );
            let tracking = Tracking::open(&database).await.unwrap();
            assert!(tracking.run("run-1").await.unwrap().is_some(), "{table}");
        }
    }
}
