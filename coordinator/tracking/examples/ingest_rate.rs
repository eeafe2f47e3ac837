//! Measures points ingested per second by [`Tracking::append_journal`], including JSON parsing and commit, and prints
//! one JSON line. Uses SQLite, or PostgreSQL if a URL is given as the argument.
//!
//! The load resembles a busy cluster: four runs, sixteen metrics, 250 points per record and about 1 MiB per call. The
//! input is generated up front, so that only the store is measured.

use bytes::Bytes;
use coordinator_tracking::{Author, Database, Tracking};
use std::fmt::Write;
use std::time::Instant;

const RUNS: u64 = 4;
const CALLS: u64 = 10;
const RECORDS_PER_CALL: u64 = 100;
const POINTS_PER_RECORD: u64 = 250;
const KEYS: u64 = 16;

fn build_batch(number: u64) -> Bytes {
    let keys: Vec<String> = (0..KEYS).map(|key| format!("\"metric/{key}\"")).collect();
    let mut lines = String::new();
    for record in 0..RECORDS_PER_CALL {
        let sequence = number * RECORDS_PER_CALL + record + 1;
        let _ = write!(
            lines,
            r#"{{"s":{sequence},"k":"points","keys":[{}],"points":["#,
            keys.join(",")
        );
        for point in 0..POINTS_PER_RECORD {
            let step = sequence * POINTS_PER_RECORD + point;
            let comma = if point == 0 { "" } else { "," };
            let time_us = 1_790_000_000_000_000 + step * 1_037;
            let value = (step as f64 * 0.001).sin();
            let _ = write!(lines, "{comma}[{},{step},{time_us},{value}]", point % KEYS);
        }
        lines.push_str("]}\n");
    }
    Bytes::from(lines)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let folder = tempfile::tempdir_in(std::env::current_dir()?)?;
    let database = match std::env::args().nth(1) {
        Some(url) => Database::postgres(&url)?,
        None => Database::sqlite(folder.path()),
    };
    let tracking = Tracking::open(&database).await?;
    let calls: Vec<Bytes> = (0..CALLS).map(build_batch).collect();
    let started = Instant::now();
    let mut senders = tokio::task::JoinSet::new();
    for run in 1..=RUNS {
        let (tracking, calls) = (tracking.clone(), calls.clone());
        let author = Author {
            user: "bench".to_owned(),
            tenant: "default".to_owned(),
        };
        senders.spawn(async move {
            for lines in calls {
                tracking
                    .append_journal(&format!("run-{run}"), &author, "w-0000000000000001", lines)
                    .await?;
            }
            Ok::<_, coordinator_tracking::TrackingError>(())
        });
    }
    while let Some(sent) = senders.join_next().await {
        sent??;
    }
    let elapsed = started.elapsed();
    let points = RUNS * CALLS * RECORDS_PER_CALL * POINTS_PER_RECORD;
    let rate = points as f64 / elapsed.as_secs_f64();
    println!(
        r#"{{"bench":"points_ingested","value":{rate:.0},"unit":"points/s","aim":">=200000","points":{points},"seconds":{:.3}}}"#,
        elapsed.as_secs_f64()
    );
    tracking.close().await;
    Ok(())
}
