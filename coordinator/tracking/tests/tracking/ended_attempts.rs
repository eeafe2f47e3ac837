//! An attempt that has ended may still upload what it logged while running, but not overwrite a newer attempt's data.

use crate::backends::{TestDatabase, on_each_database};
use crate::{ana, append, points_line, steps};
use bytes::Bytes;
use coordinator_tracking::{AttemptFence, Tracking};

on_each_database!(
    accepts_only_records_written_before_attempt_ended,
    superseded_attempt_does_not_overwrite_newer_attempt,
);

/// Timestamp of point 0 in [`points_line`].
const FIRST_US: u64 = 1_700_000_000_000_000;

async fn append_fenced(tracking: &Tracking, lines: &str, fence: AttemptFence) -> (u64, String) {
    let lines = Bytes::copy_from_slice(lines.as_bytes());
    let appended = tracking
        .append_fenced("run-1", &ana("research"), "w-old", lines, fence)
        .await
        .unwrap();
    (appended.watermark, appended.results.concat())
}

async fn accepts_only_records_written_before_attempt_ended(db: TestDatabase) {
    let tracking = db.open().await;
    let fence = AttemptFence {
        until_us: Some(FIRST_US + 3),
        is_superseded: true,
    };
    let tag = |sequence, value| {
        format!("{{\"s\":{sequence},\"k\":\"tags\",\"tags\":{{\"at\":\"{value}\"}}}}\n")
    };
    let before = points_line(1, "loss", 0, 3) + &tag(2, "before");
    assert_eq!(
        append_fenced(&tracking, &before, fence).await,
        (2, String::new())
    );
    // A record logged after its attempt ended is reported as late even if it has another error.
    let late = points_line(3, "loss", 3, 3).replace("[\"loss\"]", "[\"loss\",\"\"]");
    let (watermark, results) = append_fenced(&tracking, &late, fence).await;
    assert!(results.contains("empty name"), "{results}");
    assert_eq!(
        watermark, 3,
        "a rejected record should advance the watermark"
    );
    assert!(results.contains("had lost its node"), "{results}");
    // This record has no timestamp, but counts as late because the previous record was late.
    let (_, results) = append_fenced(&tracking, &tag(4, "after"), fence).await;
    assert!(results.contains("had lost its node"), "{results}");
    assert_eq!(steps(&tracking, "loss").await, [0, 1, 2, 3]);
    let run = tracking.run("run-1").await.unwrap().unwrap();
    assert_eq!(run.summary.tags["at"], "before");
}

async fn superseded_attempt_does_not_overwrite_newer_attempt(db: TestDatabase) {
    let tracking = db.open().await;
    let file = |sequence, path: &str, digit: &str| {
        let sha256 = digit.repeat(64);
        format!(
            "{{\"s\":{sequence},\"k\":\"artifact\",\"path\":\"{path}\",\"sha256\":\"{sha256}\",\"size_bytes\":1}}\n"
        )
    };
    let open = |name| format!("{{\"s\":1,\"k\":\"open\",\"name\":\"{name}\",\"started_us\":5}}\n");
    let params = |value| format!("{{\"s\":2,\"k\":\"params\",\"params\":{{\"lr\":{value}}}}}\n");
    let next = open("next") + &params(2) + &file(3, "model.bin", "b");
    append(&tracking, "w-new", &next).await.unwrap();
    let earlier = open("earlier")
        + &params(1)
        + &file(3, "model.bin", "a")
        + &file(4, "only-then.txt", "a")
        + &points_line(5, "loss", 0, 2)
        + "{\"s\":6,\"k\":\"close\",\"status\":\"failed\",\"error\":\"lost\",\"ended_us\":9}\n";
    let fence = AttemptFence {
        until_us: None,
        is_superseded: true,
    };
    assert_eq!(append_fenced(&tracking, &earlier, fence).await.0, 6);
    let run = tracking.run("run-1").await.unwrap().unwrap();
    let summary = &run.summary;
    assert_eq!(
        (summary.name.as_str(), summary.status.as_str()),
        ("next", "running")
    );
    assert_eq!(run.params["lr"], 2);
    let files: Vec<_> = run
        .artifacts
        .iter()
        .map(|file| (file.path.as_str(), &file.sha256[..1]))
        .collect();
    assert_eq!(files, [("model.bin", "b"), ("only-then.txt", "a")]);
    assert_eq!(steps(&tracking, "loss").await, [0, 1]);
}
