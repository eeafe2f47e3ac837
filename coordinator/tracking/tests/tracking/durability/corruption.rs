//! Databases that their disk has cut or changed: what was acknowledged is there, or it is said what is not.

use super::faults::{key, killed, losses, sending};
use crate::backends::{Place, on_each_database};
use crate::{append, numbered, points_line};
use coordinator_tracking::{Database, Tracking, TrackingError};
use platform_e2e::Postgres;
use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

/// Points of one record.
const POINTS: u64 = 400;
/// Enough for pieces that lie on several pages, too few for SQLite to empty its log.
const RECORDS: u64 = 20;

async fn recorded(tracking: &Tracking) {
    for at in 1..=RECORDS {
        let line = points_line(at, "loss", (at - 1) * POINTS, POINTS);
        append(tracking, "w-1", &line).await.unwrap();
    }
}

/// Points of the metric, which are the first that were recorded.
async fn held(database: &Database) -> Result<u64, TrackingError> {
    let tracking = Tracking::open(database).await?;
    let series = tracking.series("run-1", "loss", usize::MAX).await;
    // Also after an error: the files are about to be changed.
    tracking.close().await;
    let points = series?.map_or(Vec::new(), |series| series.points);
    assert!((0..).zip(&points).all(|(at, point)| *point == numbered(at)));
    Ok(points.len() as u64)
}

#[tokio::test]
async fn an_sqlite_whose_log_was_cut_changed_or_removed_forgets_nothing_without_a_word() {
    let folder = tempfile::tempdir().unwrap();
    let tracking = Tracking::open(&Database::sqlite(folder.path()))
        .await
        .unwrap();
    recorded(&tracking).await;
    let left = killed(folder.path());
    let wal = fs::read(left.path().join("tracking.sqlite-wal")).unwrap();
    assert_eq!(
        held(&Database::sqlite(left.path())).await,
        Ok(RECORDS * POINTS)
    );

    let changed = (0..wal.len()).step_by(wal.len() / 15).map(|at| {
        let mut changed = wal.clone();
        changed[at] ^= 1;
        Some(changed)
    });
    let cut = [wal.len() - 1, wal.len() / 2, 0].map(|length| Some(wal[..length].to_vec()));
    for (number, damaged) in changed.chain(cut).chain([None]).enumerate() {
        let left = killed(folder.path());
        let (file, database) = (
            left.path().join("tracking.sqlite-wal"),
            Database::sqlite(left.path()),
        );
        match damaged {
            Some(bytes) => fs::write(&file, bytes).unwrap(),
            None => fs::remove_file(&file).unwrap(),
        }
        // Said again by the next start: the first has changed nothing.
        for _ in 0..2 {
            let refused = held(&database).await.unwrap_err().to_string();
            assert!(
                refused.contains("acknowledged transactions are missing"),
                "{number}: {refused}"
            );
        }
        // As it says.
        fs::remove_file(left.path().join("tracking.commits")).unwrap();
        assert!(held(&database).await.unwrap() < RECORDS * POINTS);
        assert!(held(&database).await.is_ok(), "it counts anew");
    }
}

#[tokio::test]
async fn no_page_of_an_sqlite_can_be_damaged_and_its_points_read_as_if_it_were_not() {
    let folder = tempfile::tempdir().unwrap();
    let database = Database::sqlite(folder.path());
    let tracking = Tracking::open(&database).await.unwrap();
    recorded(&tracking).await;
    tracking.close().await;
    let file = folder.path().join("tracking.sqlite");
    let whole = fs::read(&file).unwrap();
    let mut told = 0;
    for page in 0..whole.len() / 8192 {
        let mut damaged = whole.clone();
        // The end of a page has its first records, or the middle of a long one.
        scramble(
            &mut damaged[page * 8192 + 4096..(page + 1) * 8192],
            page as u64,
        );
        fs::write(&file, damaged).unwrap();
        let _ = fs::remove_file(folder.path().join("tracking.sqlite-wal"));
        match held(&database).await {
            Ok(points) => assert_eq!(points, RECORDS * POINTS, "page {page}"),
            Err(error) => {
                told += 1;
                assert!(
                    error.to_string().contains("damaged"),
                    "page {page}: {error}"
                );
            }
        }
    }
    assert!(told > 5, "{told}");
}

/// Other bytes, the same for each seed.
fn scramble(bytes: &mut [u8], seed: u64) {
    let mut state = seed.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    for byte in bytes {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        *byte = state as u8;
    }
}

on_each_database!(a_damaged_piece_of_a_metric_costs_nothing_else);

async fn a_damaged_piece_of_a_metric_costs_nothing_else(place: Place) {
    let tracking = place.open().await;
    let begin = match place {
        Place::Sqlite(_) => "BEGIN IMMEDIATE",
        // Also from who has read it and is about to write it again.
        Place::Postgres(_) => "BEGIN; LOCK TABLE chunk IN ACCESS EXCLUSIVE MODE",
    };
    let load = sending(&tracking, async |load| {
        let mut disk = place.session().await;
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
        load.is_kept().await;
    })
    .await;
    let refused = tracking.series("run-1", &key(0), usize::MAX).await;
    let refused = refused.unwrap_err().to_string();
    assert!(
        refused.contains("\"loss-0\" of run-1") && refused.contains("at point 0 of"),
        "{refused}"
    );
    place
        .execute(
            "UPDATE chunk SET packed = (SELECT packed FROM saved \
             WHERE saved.series_id = chunk.series_id AND saved.first_point = chunk.first_point) \
             WHERE EXISTS (SELECT 1 FROM saved \
             WHERE saved.series_id = chunk.series_id AND saved.first_point = chunk.first_point)",
        )
        .await;
    assert_eq!(losses(&load, &place.database()).await, [] as [&str; 0]);
}

/// What a disk does to a file that is in use.
#[derive(Debug, Clone, Copy)]
enum Damage {
    /// Its second half is gone.
    Cut,
    /// Pages in its middle have other bytes.
    Changed,
}

impl Damage {
    fn strike(self, path: &Path) {
        let file = fs::File::options().write(true).open(path).unwrap();
        let middle = file.metadata().unwrap().len() / 2;
        match self {
            Self::Cut => file.set_len(middle).unwrap(),
            Self::Changed => {
                let mut bytes = [0; 4 * 8192];
                scramble(&mut bytes, middle);
                let whole_pages = middle - middle % 8192;
                file.write_all_at(&bytes, whole_pages).unwrap();
            }
        }
    }
}

/// Whether somebody who reads these knows what is gone, or what to do.
fn are_named(losses: &[String]) -> bool {
    let is_named = |loss: &String| loss.contains("from a backup") || loss.contains("are missing");
    losses.iter().all(is_named)
}

#[tokio::test]
async fn an_sqlite_that_its_disk_damages_under_load_names_what_is_lost() {
    for name in ["tracking.sqlite", "tracking.sqlite-wal"] {
        for damage in [Damage::Cut, Damage::Changed] {
            let place = Place::sqlite().unwrap();
            let folder = place.file().unwrap().parent().unwrap().to_owned();
            let tracking = place.open().await;
            let load = sending(&tracking, async |load| {
                // Otherwise all is still in the log.
                place.execute("PRAGMA wal_checkpoint(TRUNCATE)").await;
                load.is_kept().await;
                damage.strike(&folder.join(name));
                load.is_answered().await;
            })
            .await;
            let left = killed(&folder);
            let told = losses(&load, &Database::sqlite(left.path())).await;
            assert!(are_named(&told), "{name} {damage:?}: {told:#?}");
        }
    }
}

#[tokio::test]
async fn disk_damage_under_load_is_reported_on_postgres() {
    let Some(server) = Postgres::start() else {
        return;
    };
    for table in ["chunk", "audit"] {
        for damage in [Damage::Cut, Damage::Changed] {
            let url = server.database();
            let database = Database::postgres(&url).unwrap();
            let tracking = Tracking::open(&database).await.unwrap();
            let load = sending(&tracking, async |load| {
                for _ in 0..20 {
                    load.is_kept().await;
                }
                damage.strike(&server.file_of(&url, table));
                load.is_answered().await;
                // What it has in memory would hide the damage.
                server.stop();
                server.resume();
            })
            .await;
            let told = losses(&load, &database).await;
            assert!(are_named(&told), "{table} {damage:?}: {told:#?}");
            let tracking = Tracking::open(&database).await.unwrap();
            assert!(tracking.run("run-1").await.unwrap().is_some(), "{table}");
        }
    }
}
