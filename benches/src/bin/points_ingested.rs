//! Measures metric points ingested per second, with one or more writers posting journals as the SDK does.

use anyhow::{Result, ensure};
use bytes::Bytes;
use http::Method;
use platform_benches::{Connection, fdatasync_per_second, print};
use platform_e2e::Platform;
use serde_json::json;
use std::fmt::Write as _;
use std::time::Instant;

const WRITERS: [usize; 3] = [1, 4, 16];
const CALLS: usize = 20;
const RECORDS: usize = 50;
const POINTS: usize = 1_000;

#[tokio::main]
async fn main() -> Result<()> {
    for writers in WRITERS {
        measure(writers).await?;
    }
    Ok(())
}

async fn measure(writers: usize) -> Result<()> {
    let platform = Platform::start();
    let journals: Vec<Vec<Bytes>> = (0..writers)
        .map(|_| (0..CALLS).map(journal).collect())
        .collect();
    let largest = journals.iter().flatten().map(Bytes::len).max().unwrap_or(0);
    ensure!(
        largest < 4 << 20,
        "a request of {largest} bytes exceeds the SDK's batch size"
    );
    let started = Instant::now();
    let mut tasks = tokio::task::JoinSet::new();
    for (writer, calls) in journals.into_iter().enumerate() {
        let connection = Connection::open(&platform).await?;
        tasks.spawn(async move {
            let path = format!("/v1/tracking/local-{writer:026}/journal?writer=w-{writer:016x}");
            let mut watermark = 0;
            for call in calls {
                let response = connection
                    .request_json(Method::POST, &path, None, call)
                    .await?;
                watermark = response["watermark"].as_u64().unwrap_or(0);
            }
            ensure!(
                watermark as usize == CALLS * RECORDS,
                "unexpected watermark {watermark}"
            );
            Ok(())
        });
    }
    while let Some(done) = tasks.join_next().await {
        done??;
    }
    let points = writers * CALLS * RECORDS * POINTS;
    let rate = points as f64 / started.elapsed().as_secs_f64();
    let connection = Connection::open(&platform).await?;
    let path = format!("/v1/tracking/local-{:026}/metrics?key=loss&max_points=2", 0);
    let stored = connection
        .request_json(Method::GET, &path, None, Bytes::new())
        .await?;
    let expected = (CALLS * RECORDS * POINTS) as u64;
    ensure!(
        stored["count"].as_u64() == Some(expected),
        "{} of {expected} stored",
        stored["count"]
    );
    let syncs = fdatasync_per_second(platform.folder())?;
    print(
        "points_ingested",
        rate,
        "points/s",
        "above 200000",
        json!({"writers": writers, "points": points, "peer_fdatasync_per_second": syncs}),
    );
    Ok(())
}

/// Builds the body of one request: `points` records in the SDK's format.
fn journal(call: usize) -> Bytes {
    let mut lines = String::new();
    for record in 0..RECORDS {
        let sequence = call * RECORDS + record + 1;
        let _ = write!(
            lines,
            r#"{{"s":{sequence},"k":"points","keys":["loss"],"points":["#
        );
        for point in 0..POINTS {
            let step = (sequence - 1) * POINTS + point;
            let comma = if point == 0 { "" } else { "," };
            let value = 1.0 / (step as f64 + 1.5);
            let _ = write!(
                lines,
                "{comma}[0,{step},{},{value}]",
                1_700_000_000_000_000 + step as u64
            );
        }
        lines.push_str("]}\n");
    }
    lines.into()
}
