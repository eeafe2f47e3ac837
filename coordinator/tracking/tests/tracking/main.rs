//! Integration tests of the tracking store: journals, accounting, blobs and crash recovery.

mod accounting;
mod archive;
mod backends;
mod blobs;
mod dump;
mod durability;
mod edits;
mod ended_attempts;
mod journal;
mod journal_properties;
mod search;
mod to_postgres;
mod trash;
mod volume;

use bytes::Bytes;
use coordinator_tracking::search::RunSearch;
use coordinator_tracking::{Author, Tracking, TrackingError};
use platform_spec::tracking::Point;
use std::fmt::Write;

/// Builds a `points` record for one metric, with consecutive steps starting at `first`.
fn points_line(sequence: u64, key: &str, first: u64, count: u64) -> String {
    let mut line = format!(r#"{{"s":{sequence},"k":"points","keys":["{key}"],"points":["#);
    for at in first..first + count {
        let comma = if at == first { "" } else { "," };
        // Writing to a string cannot fail.
        let _ = write!(
            line,
            "{comma}[0,{at},{},{}.5]",
            1_700_000_000_000_000 + at,
            at
        );
    }
    line.push_str("]}\n");
    line
}

fn ana(tenant: &str) -> Author {
    Author {
        user: "ana".to_owned(),
        tenant: tenant.to_owned(),
    }
}

async fn append(
    tracking: &Tracking,
    writer: &str,
    lines: &str,
) -> Result<(u64, Vec<String>), TrackingError> {
    tracking
        .append_journal(
            "run-1",
            &ana("research"),
            writer,
            Bytes::copy_from_slice(lines.as_bytes()),
        )
        .await
        .map(|appended| (appended.watermark, appended.results))
}

async fn steps(tracking: &Tracking, key: &str) -> Vec<i64> {
    tracking
        .series("run-1", key, usize::MAX)
        .await
        .unwrap()
        .map(|series| series.points.iter().map(|point| point.step).collect())
        .unwrap_or_default()
}

fn point_at(at: u64) -> Point {
    Point {
        step: at as i64,
        time_us: 1_700_000_000_000_000 + at,
        value: at as f64 + 0.5,
    }
}

/// Returns the ids of the matching runs, ignoring visibility.
async fn search_ids(tracking: &Tracking, search: &RunSearch) -> Result<Vec<String>, TrackingError> {
    let page = tracking.search(search, |runs| vec![true; runs.len()]);
    let runs = page.await?.runs.into_iter();
    Ok(runs.map(|run| run.summary.run).collect())
}

fn newest(limit: usize, before: Option<&str>) -> RunSearch {
    RunSearch {
        limit,
        before: before.map(str::to_owned),
        ..RunSearch::default()
    }
}
