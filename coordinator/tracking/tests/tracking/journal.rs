//! Journal semantics: records apply exactly once and in order, and an invalid record never blocks valid ones.

use crate::backends::{TestDatabase, on_each_database};
use crate::{ana, append, newest, points_line, search_ids, steps};
use bytes::Bytes;
use coordinator_tracking::{MAX_CALL_BYTES, TrackingError, VersionAllocator};
use platform_spec::tracking::Progress;
use std::sync::Arc;

on_each_database!(
    journal_records_populate_run,
    resent_lines_are_skipped_and_new_lines_stored,
    lost_records_are_reported_and_leave_no_gap,
    gap_rejects_entire_call_and_reports_watermark,
    writers_have_independent_sequences,
    invalid_record_is_consumed_and_its_error_replayed,
    malformed_line_rejects_entire_call_with_line_number,
    rejects_invalid_names_and_oversized_calls,
    partial_last_line_is_ignored_until_complete,
    versions_increment_per_model_and_are_stable_on_resend,
    allocated_versions_can_be_stored_out_of_order,
    run_without_open_record_has_unknown_status,
    failed_status_persists_until_run_is_reopened,
    preserves_nan_and_non_monotonic_timestamps,
    accepts_strings_containing_nul,
    metric_limit_drops_only_new_metrics,
    runs_are_paginated_newest_first,
    concurrent_appends_lose_no_records,
    closed_store_rejects_writes_and_reopens_intact,
    model_name_belongs_to_first_registering_tenant,
);

const OPEN: &str = r#"{"s":1,"k":"open","name":"digits","tags":{"team":"nlp"},"parent":null,"started_us":5,"context":{"script":"train.py"}}"#;

fn model_line(sequence: u64, name: &str) -> String {
    format!(
        r#"{{"s":{sequence},"k":"model","name":"{name}","framework":"sklearn","manifest":{{"class":"SVC"}},"files":[{{"path":"model.bin","sha256":"{}","size_bytes":3}}]}}"#,
        "a".repeat(64)
    ) + "\n"
}

async fn journal_records_populate_run(db: TestDatabase) {
    let tracking = db.open().await;
    let mut changed = tracking.changed();
    let lines = format!(
        "{OPEN}\n{}{}\n{}\n{}\n{}\n{}{}\n",
        points_line(2, "loss", 0, 3),
        r#"{"s":3,"k":"params","params":{"lr":0.1,"name":"x","flag":true,"none":null}}"#,
        r#"{"s":4,"k":"tags","tags":{"project":"p","team":"vision"}}"#,
        r#"{"s":5,"k":"progress","done":3,"total":9}"#,
        format_args!(
            r#"{{"s":6,"k":"artifact","path":"out/a.txt","sha256":"{}","size_bytes":7}}"#,
            "b".repeat(64)
        ),
        model_line(7, "digits"),
        r#"{"s":8,"k":"close","status":"failed","error":"Traceback","ended_us":50}"#,
    );
    let (watermark, results) = append(&tracking, "w-1", &lines).await.unwrap();
    assert_eq!(watermark, 8);
    assert_eq!(results, [r#"{"model":"digits","sequence":7,"version":1}"#]);
    assert_eq!(changed.recv().await.unwrap(), "run-1");

    let run = tracking.run("run-1").await.unwrap().unwrap();
    assert_eq!(run.summary.name, "digits");
    assert_eq!(run.summary.user, "ana");
    assert_eq!(run.summary.status, "failed");
    assert_eq!(run.summary.error.as_deref(), Some("Traceback"));
    assert_eq!(
        (run.summary.started_us, run.summary.ended_us),
        (5, Some(50))
    );
    assert_eq!(run.summary.tags["team"], "vision");
    assert_eq!(run.summary.context["script"], "train.py");
    assert_eq!(run.summary.progress, Some(Progress { done: 3, total: 9 }));
    assert_eq!(run.params["lr"], 0.1);
    assert!(run.params["none"].is_null());
    assert_eq!(run.metrics["loss"].count, 3);
    assert_eq!(run.metrics["loss"].point.value, 2.5);
    assert_eq!(run.artifacts[0].path, "out/a.txt");
    assert_eq!(run.models[0].version, 1);
    assert_eq!(run.models[0].manifest["class"], "SVC");
    let (metrics, progress) = tracking.latest("run-1").await.unwrap();
    assert_eq!(metrics, run.metrics);
    assert_eq!(progress, run.summary.progress);
    assert_eq!(tracking.run("run-2").await.unwrap(), None);
    assert_eq!(
        tracking.runs_with_tag("team", "vision").await.unwrap(),
        ["run-1"]
    );
    assert!(
        tracking
            .runs_with_tag("team", "nlp")
            .await
            .unwrap()
            .is_empty()
    );
}

async fn resent_lines_are_skipped_and_new_lines_stored(db: TestDatabase) {
    let tracking = db.open().await;
    let one = points_line(1, "a", 0, 2);
    let two = points_line(2, "a", 2, 2);
    let three = points_line(3, "a", 4, 2);
    assert_eq!(
        append(&tracking, "w-1", &format!("{one}{two}"))
            .await
            .unwrap()
            .0,
        2
    );
    assert_eq!(
        append(&tracking, "w-1", &format!("{one}{two}"))
            .await
            .unwrap()
            .0,
        2
    );
    assert_eq!(
        append(&tracking, "w-1", &format!("{two}{three}"))
            .await
            .unwrap()
            .0,
        3
    );
    assert_eq!(append(&tracking, "w-1", "").await.unwrap().0, 3);
    assert_eq!(steps(&tracking, "a").await, [0, 1, 2, 3, 4, 5]);
}

async fn lost_records_are_reported_and_leave_no_gap(db: TestDatabase) {
    let tracking = db.open().await;
    let lost = |first, through| {
        format!("{{\"s\":{first},\"through\":{through},\"k\":\"lost\",\"why\":\"the disk\"}}\n")
    };
    let lines = [
        points_line(1, "a", 0, 1),
        lost(2, 9),
        points_line(10, "a", 1, 1),
    ]
    .concat();
    let (watermark, results) = append(&tracking, "w-1", &lines).await.unwrap();
    assert_eq!(watermark, 10);
    assert_eq!(results, [r#"{"error":"the disk","sequence":2}"#]);
    // A `lost` range that overlaps stored records does not remove them.
    let lines = lost(5, 11) + &points_line(12, "a", 2, 1);
    let (watermark, results) = append(&tracking, "w-1", &lines).await.unwrap();
    assert_eq!(watermark, 12);
    assert_eq!(results, [r#"{"error":"the disk","sequence":11}"#]);
    assert_eq!(append(&tracking, "w-1", &lost(1, 3)).await.unwrap().0, 12);
    assert_eq!(steps(&tracking, "a").await, [0, 1, 2]);
    // `through` is ignored on other record kinds, and when it is out of range.
    let other = "{\"s\":13,\"through\":99,\"k\":\"tags\",\"tags\":{}}\n";
    assert_eq!(append(&tracking, "w-1", other).await.unwrap().0, 13);
    let out_of_range = lost(14, u64::MAX);
    assert_eq!(append(&tracking, "w-1", &out_of_range).await.unwrap().0, 14);
}

async fn gap_rejects_entire_call_and_reports_watermark(db: TestDatabase) {
    let tracking = db.open().await;
    let gap = |given, watermark| TrackingError::Gap {
        writer: "w-1".into(),
        given,
        watermark,
    };
    assert_eq!(
        append(&tracking, "w-1", &points_line(2, "a", 0, 1)).await,
        Err(gap(2, 0))
    );
    // A rejected call does not create the run.
    assert_eq!(tracking.run("run-1").await.unwrap(), None);
    append(&tracking, "w-1", &points_line(1, "a", 0, 1))
        .await
        .unwrap();
    let hole = format!("{}{}", points_line(2, "a", 1, 1), points_line(4, "a", 3, 1));
    assert_eq!(append(&tracking, "w-1", &hole).await, Err(gap(4, 1)));
    assert_eq!(steps(&tracking, "a").await, [0]);
}

async fn writers_have_independent_sequences(db: TestDatabase) {
    let tracking = db.open().await;
    append(&tracking, "w-1", &points_line(1, "a", 0, 2))
        .await
        .unwrap();
    append(&tracking, "agent-1-0", &points_line(1, "a", 10, 2))
        .await
        .unwrap();
    append(&tracking, "w-1", &points_line(2, "a", 2, 1))
        .await
        .unwrap();
    assert_eq!(steps(&tracking, "a").await, [0, 1, 10, 11, 2]);
}

async fn invalid_record_is_consumed_and_its_error_replayed(db: TestDatabase) {
    let tracking = db.open().await;
    let lines = format!(
        "{}{}\n{}\n{}",
        points_line(1, "a", 0, 1),
        r#"{"s":2,"k":"from-the-future"}"#,
        r#"{"s":3,"k":"artifact","path":"../../etc/passwd","sha256":"x","size_bytes":1}"#,
        points_line(4, "a", 1, 1)
    );
    let first = append(&tracking, "w-1", &lines).await.unwrap();
    assert_eq!(first.0, 4);
    assert_eq!(first.1.len(), 2);
    assert!(first.1[0].contains("from-the-future") && first.1[0].contains("\"sequence\":2"));
    assert!(first.1[1].contains("relative path"));
    assert_eq!(steps(&tracking, "a").await, [0, 1]);
    assert_eq!(append(&tracking, "w-1", &lines).await.unwrap(), first);
}

async fn malformed_line_rejects_entire_call_with_line_number(db: TestDatabase) {
    let tracking = db.open().await;
    let lines = format!("{}\u{1b}[31mgarbage\n", points_line(1, "a", 0, 1));
    let error = append(&tracking, "w-1", &lines).await.unwrap_err();
    assert!(matches!(&error, TrackingError::Invalid(reason) if reason.starts_with("line 2 ")));
    assert!(!error.to_string().contains('\u{1b}'));
    assert_eq!(tracking.run("run-1").await.unwrap(), None);
}

async fn rejects_invalid_names_and_oversized_calls(db: TestDatabase) {
    let tracking = db.open().await;
    for (run, writer) in [("../x", "w-1"), ("run-1", "../w"), ("", "w"), ("run-1", "")] {
        let error = tracking
            .append_journal(run, &ana("research"), writer, Bytes::new())
            .await;
        assert!(
            matches!(error, Err(TrackingError::Invalid(_))),
            "{run} {writer}"
        );
    }
    let large = Bytes::from(vec![b'\n'; MAX_CALL_BYTES + 1]);
    let error = tracking
        .append_journal("run-1", &ana("research"), "w-1", large)
        .await;
    assert!(matches!(error, Err(TrackingError::TooLarge { .. })));
}

async fn partial_last_line_is_ignored_until_complete(db: TestDatabase) {
    let tracking = db.open().await;
    let two = points_line(2, "a", 1, 1);
    let torn = format!("{}{}", points_line(1, "a", 0, 1), &two[..two.len() / 2]);
    assert_eq!(append(&tracking, "w-1", &torn).await.unwrap().0, 1);
    assert_eq!(append(&tracking, "w-1", &two).await.unwrap().0, 2);
    assert_eq!(steps(&tracking, "a").await, [0, 1]);
}

async fn versions_increment_per_model_and_are_stable_on_resend(db: TestDatabase) {
    let tracking = db.open().await;
    let lines = format!("{}{}", model_line(1, "a"), model_line(2, "a"));
    let first = append(&tracking, "w-1", &lines).await.unwrap();
    append(&tracking, "w-2", &model_line(1, "a")).await.unwrap();
    append(&tracking, "w-2", &model_line(2, "b")).await.unwrap();
    assert_eq!(append(&tracking, "w-1", &lines).await.unwrap(), first);
    assert_eq!(
        first.1,
        [
            r#"{"model":"a","sequence":1,"version":1}"#,
            r#"{"model":"a","sequence":2,"version":2}"#
        ]
    );
    let models = tracking.models().await.unwrap();
    let found: Vec<_> = models
        .iter()
        .map(|model| (model.name.as_str(), model.versions.len()))
        .collect();
    assert_eq!(found, [("a", 3), ("b", 1)]);
    let model = tracking.model("a").await.unwrap().unwrap();
    assert_eq!(model.versions[2].version, 3);
    assert_eq!(model.versions[2].files[0].path, "model.bin");
    assert_eq!(tracking.model("c").await.unwrap(), None);
}

/// A coordinator may crash between numbering and storing a model version, so a higher version can be stored first.
async fn allocated_versions_can_be_stored_out_of_order(db: TestDatabase) {
    let tracking = db.open().await;
    // A version is only renumbered if its number is already in use.
    for (sequence, (given, stored)) in (1..).zip([(2, 2), (1, 1), (4, 4), (3, 3), (3, 5)]) {
        let allocator: VersionAllocator =
            Arc::new(move |_| Box::pin(async move { Ok(Some(given)) }));
        let numbered = tracking.clone().with_version_allocator(allocator);
        let line = model_line(sequence, "digits");
        let (_, results) = append(&numbered, "w-1", &line).await.unwrap();
        let expected = format!(r#"{{"model":"digits","sequence":{sequence},"version":{stored}}}"#);
        assert_eq!(results, [expected]);
    }
    let model = tracking.model("digits").await.unwrap().unwrap();
    let versions = model.versions.iter().map(|version| version.version);
    assert_eq!(versions.collect::<Vec<_>>(), [1, 2, 3, 4, 5]);
}

async fn run_without_open_record_has_unknown_status(db: TestDatabase) {
    let tracking = db.open().await;
    let log = format!(
        r#"{{"s":1,"k":"artifact","path":"log","sha256":"{}","size_bytes":1}}"#,
        "c".repeat(64)
    );
    append(&tracking, "agent-1-0", &format!("{log}\n"))
        .await
        .unwrap();
    let run = tracking.run("run-1").await.unwrap().unwrap();
    assert_eq!(run.summary.status, "unknown");
    assert_eq!(run.artifacts.len(), 1);
}

async fn failed_status_persists_until_run_is_reopened(db: TestDatabase) {
    let tracking = db.open().await;
    let open = format!("{OPEN}\n");
    let status = async || tracking.run("run-1").await.unwrap().unwrap().summary.status;
    append(&tracking, "w-1", &open).await.unwrap();
    append(&tracking, "w-2", &open).await.unwrap();
    let failed =
        "{\"s\":2,\"k\":\"close\",\"status\":\"failed\",\"error\":\"boom\",\"ended_us\":9}\n";
    let finished =
        "{\"s\":2,\"k\":\"close\",\"status\":\"finished\",\"error\":null,\"ended_us\":9}\n";
    append(&tracking, "w-1", failed).await.unwrap();
    append(&tracking, "w-2", finished).await.unwrap();
    assert_eq!(status().await, "failed");
    append(&tracking, "w-3", &open).await.unwrap();
    assert_eq!(status().await, "running");
    append(&tracking, "w-3", finished).await.unwrap();
    assert_eq!(status().await, "finished");
}

async fn preserves_nan_and_non_monotonic_timestamps(db: TestDatabase) {
    let tracking = db.open().await;
    let line = "{\"s\":1,\"k\":\"points\",\"keys\":[\"a\"],\"points\":[[0,5,100,\"-Infinity\"],[0,3,50,0.1],[0,4,60,\"NaN\"]]}\n";
    append(&tracking, "w-1", line).await.unwrap();
    let series = tracking.series("run-1", "a", 10).await.unwrap().unwrap();
    assert_eq!(series.points[0].value, f64::NEG_INFINITY);
    assert_eq!(series.points[1].value, 0.1);
    assert_eq!(series.points[1].time_us, 50);
    let (metrics, _) = tracking.latest("run-1").await.unwrap();
    assert!(metrics["a"].point.value.is_nan());
}

async fn accepts_strings_containing_nul(db: TestDatabase) {
    let tracking = db.open().await;
    let lines = "{\"s\":1,\"k\":\"tags\",\"tags\":{\"note\":\"a\\u0000b\"}}\n\
                 {\"s\":2,\"k\":\"params\",\"params\":{\"argument\":\"a\\u0000b\"}}\n\
                 {\"s\":3,\"k\":\"close\",\"status\":\"failed\",\"error\":\"\\u0000\",\"ended_us\":9}\n";
    assert_eq!(append(&tracking, "w-1", lines).await.unwrap(), (3, vec![]));
    let run = tracking.run("run-1").await.unwrap().unwrap();
    assert!(run.summary.tags["note"].starts_with('a') && run.summary.tags["note"].ends_with('b'));
    assert_eq!(run.params["argument"], "a\0b");
}

async fn metric_limit_drops_only_new_metrics(db: TestDatabase) {
    let tracking = db.open().await;
    let keys: Vec<String> = (0..9_999).map(|at| format!("\"k{at}\"")).collect();
    let points: Vec<String> = (0..9_999).map(|at| format!("[{at},0,0,1]")).collect();
    let full = format!(
        "{{\"s\":1,\"k\":\"points\",\"keys\":[{}],\"points\":[{}]}}\n",
        keys.join(","),
        points.join(",")
    );
    assert_eq!(append(&tracking, "w-1", &full).await.unwrap(), (1, vec![]));
    let line = "{\"s\":2,\"k\":\"points\",\"keys\":[\"k0\",\"new-1\",\"new-2\",\"k1\"],\"points\":[[0,1,0,1],[1,1,0,1],[2,1,0,1],[3,1,0,1]]}\n";
    let (watermark, results) = append(&tracking, "w-1", line).await.unwrap();
    assert_eq!(watermark, 2);
    assert!(results[0].contains("10000 metric names"), "{results:?}");
    for (key, count) in [("k0", 2), ("new-1", 1), ("new-2", 0), ("k1", 2)] {
        assert_eq!(steps(&tracking, key).await.len(), count, "{key}");
    }
}

async fn runs_are_paginated_newest_first(db: TestDatabase) {
    let tracking = db.open().await;
    for run in [
        "run-1",
        "run-2",
        "run-2.0a0b0c0d",
        "local-01ARZ3NDEKTSV4RRFFQ69G5FAV",
    ] {
        let lines = Bytes::from(format!("{OPEN}\n"));
        tracking
            .append_journal(run, &ana("research"), "w-1", lines)
            .await
            .unwrap();
    }
    let page = search_ids(&tracking, &newest(2, None)).await.unwrap();
    assert_eq!(page, ["local-01ARZ3NDEKTSV4RRFFQ69G5FAV", "run-2.0a0b0c0d"]);
    let page = search_ids(&tracking, &newest(9, Some(&page[1])))
        .await
        .unwrap();
    assert_eq!(page, ["run-2", "run-1"]);
    assert!(matches!(
        search_ids(&tracking, &newest(1, Some("run-9"))).await,
        Err(TrackingError::Invalid(_))
    ));
}

async fn concurrent_appends_lose_no_records(db: TestDatabase) {
    let tracking = db.open().await;
    let calls = (0..100).map(|at| {
        let tracking = tracking.clone();
        tokio::spawn(async move {
            append(&tracking, &format!("w-{at}"), &points_line(1, "a", at, 1)).await
        })
    });
    for call in futures::future::join_all(calls).await {
        assert_eq!(call.unwrap().unwrap().0, 1);
    }
    let mut steps = steps(&tracking, "a").await;
    steps.sort_unstable();
    assert_eq!(steps, (0..100).collect::<Vec<_>>());
}

async fn closed_store_rejects_writes_and_reopens_intact(db: TestDatabase) {
    let tracking = db.open().await;
    append(&tracking, "w-1", &points_line(1, "a", 0, 5))
        .await
        .unwrap();
    let other = tracking.clone();
    tracking.close().await;
    let rejected = append(&other, "w-1", &points_line(2, "a", 5, 1)).await;
    assert!(matches!(rejected, Err(TrackingError::Unavailable(_))));
    let tracking = db.open().await;
    assert_eq!(
        append(&tracking, "w-1", &points_line(2, "a", 5, 1))
            .await
            .unwrap()
            .0,
        2
    );
    assert_eq!(steps(&tracking, "a").await, [0, 1, 2, 3, 4, 5]);
}

async fn model_name_belongs_to_first_registering_tenant(db: TestDatabase) {
    let tracking = db.open().await;
    let mut results = Vec::new();
    for (run, tenant) in [("run-1", "blue"), ("run-2", "red"), ("run-3", "blue")] {
        let line = Bytes::from(model_line(1, "churn"));
        let appended = tracking
            .append_journal(run, &ana(tenant), "w-1", line)
            .await
            .unwrap();
        // A rejected record is still acknowledged, so it does not block later records.
        assert_eq!(appended.watermark, 1);
        results.push(appended.results.concat());
    }
    assert!(results[0].contains(r#""version":1"#), "{results:?}");
    assert!(results[1].contains("belongs to tenant blue"), "{results:?}");
    assert!(results[2].contains(r#""version":2"#), "{results:?}");
    let model = tracking.model("churn").await.unwrap().unwrap();
    assert_eq!((model.tenant.as_str(), model.versions.len()), ("blue", 2));
    assert_eq!(tracking.models().await.unwrap(), [model]);
}
