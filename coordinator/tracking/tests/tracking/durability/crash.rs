//! SIGKILL during ingestion neither loses nor duplicates acknowledged records.

use crate::backends::{TestDatabase, on_each_database};
use crate::{append, point_at, points_line};
use coordinator_tracking::{Database, Tracking};
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

/// Environment variable holding an SQLite folder or a PostgreSQL URL.
const DATABASE: &str = "TRACKING_CRASH_DATABASE";
const POINTS_PER_RECORD: u64 = 37;

/// Entry point of the child process that the test below kills.
#[tokio::test]
#[ignore = "child process of the SIGKILL test"]
async fn ingest_until_killed() {
    let Ok(location) = std::env::var(DATABASE) else {
        return;
    };
    let database = Database::postgres(&location).unwrap_or(Database::sqlite(location.as_ref()));
    let tracking = Tracking::open(&database).await.unwrap();
    let mut next = append(&tracking, "w-1", "").await.unwrap().0 + 1;
    loop {
        // Resend the last record, like a sender that missed the acknowledgement.
        let from = next.saturating_sub(1).max(1);
        let lines: String = (from..next + 3)
            .map(|at| points_line(at, "a", (at - 1) * POINTS_PER_RECORD, POINTS_PER_RECORD))
            .collect();
        let (watermark, _) = append(&tracking, "w-1", &lines).await.unwrap();
        println!("acknowledged {watermark}");
        next = watermark + 1;
    }
}

on_each_database!(acknowledged_records_survive_sigkill_without_duplicates);

async fn acknowledged_records_survive_sigkill_without_duplicates(db: TestDatabase) {
    let location = match &db {
        TestDatabase::Sqlite(folder) => folder.path().as_os_str(),
        TestDatabase::Postgres(url) => url.as_ref(),
    };
    for kill_after in [1, 3, 40, 9, 75] {
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args([
                "--exact",
                "durability::crash::ingest_until_killed",
                "--ignored",
                "--nocapture",
            ])
            .env(DATABASE, location)
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let mut acknowledged = 0_u64;
        let mut seen = 0;
        for line in BufReader::new(child.stdout.take().unwrap()).lines() {
            // Search the whole line: the first acknowledgement may follow output from the test harness.
            if let Some((_, number)) = line.unwrap().split_once("acknowledged ") {
                acknowledged = number.parse().unwrap();
                seen += 1;
                if seen == kill_after {
                    // Send SIGKILL, then keep reading the child's output until EOF.
                    child.kill().unwrap();
                }
            }
        }
        child.wait().unwrap();
        assert!(
            seen >= kill_after,
            "the child exited early after {seen} acknowledgements"
        );

        let tracking = db.open().await;
        let watermark = append(&tracking, "w-1", "").await.unwrap().0;
        assert!(watermark >= acknowledged, "{watermark} < {acknowledged}");
        let series = tracking
            .series("run-1", "a", usize::MAX)
            .await
            .unwrap()
            .unwrap();
        assert_eq!(series.count, watermark * POINTS_PER_RECORD);
        assert_eq!(series.points.len() as u64, series.count);
        assert!(
            (0..)
                .zip(&series.points)
                .all(|(at, point)| *point == point_at(at))
        );
        tracking.close().await;
    }
}
