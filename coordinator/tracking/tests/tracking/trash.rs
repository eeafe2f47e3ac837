//! Deleting, restoring and erasing rows.

use crate::backends::{TestDatabase, on_each_database};
use crate::{append, points_line};
use coordinator_tracking::{Tracking, TrashContent, TrashEntry, TrashKind, TrashOwners};
use platform_spec::{RetentionRule, RunId};
use serde_json::{Value, json};

on_each_database! {
    erased_run_keeps_its_model_and_drops_late_records,
    restore_never_overwrites_and_loses_to_an_earlier_erase,
}

pub fn entry(name: &str, content: TrashContent) -> TrashEntry {
    let owners = TrashOwners {
        tenant: "research".to_owned(),
        ..TrashOwners::default()
    };
    let now_us = std::time::UNIX_EPOCH.elapsed().unwrap().as_micros() as u64;
    TrashEntry::new(name, owners, "ana", now_us, content)
}

pub async fn delete_oldest_version(tracking: &Tracking, name: &str) -> Vec<TrashEntry> {
    let mut model = tracking.model(name).await.unwrap().unwrap();
    let content = TrashContent::Version {
        record: Box::new(model.versions.remove(0)),
        metadata: Value::Null,
        aliases: Vec::new(),
        model_owner: "ana".to_owned(),
    };
    tracking
        .move_to_trash(vec![entry(name, content)])
        .await
        .unwrap()
}

async fn log_file(tracking: &Tracking, sequence: u64, path: &str, digit: &str) {
    let line = json!({"s": sequence, "k": "artifact", "path": path, "sha256": digit.repeat(64), "size_bytes": 3});
    assert_eq!(
        append(tracking, "w", &format!("{line}\n")).await.unwrap().0,
        sequence
    );
}

async fn erased_run_keeps_its_model_and_drops_late_records(db: TestDatabase) {
    let tracking = db.open().await;
    log_file(&tracking, 1, "weights", "a").await;
    log_file(&tracking, 2, "plot", "b").await;
    let files = json!([{"path": "weights", "sha256": "a".repeat(64), "size_bytes": 3}]);
    let model = json!({"s": 3, "k": "model", "name": "churn", "framework": "sklearn", "manifest": {}, "files": files});
    append(
        &tracking,
        "w",
        &format!("{model}\n{}", points_line(4, "loss", 0, 5)),
    )
    .await
    .unwrap();
    let size_bytes = tracking.run_contents("run-1").await.unwrap().size_bytes;
    assert_eq!(size_bytes, 6);
    let run = vec![entry("run-1", TrashContent::Run { size_bytes })];
    let deleted = tracking.move_to_trash(run.clone()).await.unwrap();
    tracking.restore_from_trash(deleted).await.unwrap();
    assert!(!tracking.summary("run-1").await.unwrap().unwrap().is_deleted);
    let deleted = tracking.move_to_trash(run).await.unwrap();
    assert_eq!(
        tracking
            .list_trash(TrashKind::Run, 9, |_| true)
            .await
            .unwrap(),
        deleted
    );
    assert_eq!(
        tracking
            .trashed_before(TrashKind::Run, u64::MAX)
            .await
            .unwrap(),
        ["run-1"]
    );
    assert_eq!(tracking.marked_runs().await.unwrap(), []);
    let (_, files) = tracking.erase_from_trash(deleted).await.unwrap();
    assert_eq!(
        files.iter().map(|file| &file.path).collect::<Vec<_>>(),
        ["plot"]
    );
    tracking.vacuum().await.unwrap();
    log_file(&tracking, 5, "late", "c").await;
    let run = tracking.run("run-1").await.unwrap().unwrap();
    assert_eq!(
        (run.metrics.len(), run.artifacts.len(), run.models.len()),
        (0, 1, 1)
    );

    let deleted = delete_oldest_version(&tracking, "churn").await;
    // Erasing the run leaves the files of a version that can still be restored.
    let again = vec![entry("run-1", TrashContent::Run { size_bytes })];
    let again = tracking.move_to_trash(again).await.unwrap();
    assert_eq!(tracking.erase_from_trash(again).await.unwrap().1, []);
    assert_eq!(tracking.versions_mentioning("m-1").await.unwrap(), []);
    tracking.restore_from_trash(deleted).await.unwrap();
    assert_eq!(
        tracking.model("churn").await.unwrap().unwrap().versions,
        run.models
    );
    let deleted = delete_oldest_version(&tracking, "churn").await;
    tracking.erase_from_trash(deleted).await.unwrap();
    assert_eq!(tracking.artifacts("run-1").await.unwrap(), []);
    let unbilled = tracking.retention_candidates(RetentionRule::Logs, u64::MAX, RunId(0), 9);
    assert_eq!(unbilled.await.unwrap(), []);
}

async fn restore_never_overwrites_and_loses_to_an_earlier_erase(db: TestDatabase) {
    let tracking = db.open().await;
    let delete = async || {
        let file = tracking.artifacts("run-1").await.unwrap().remove(0);
        tracking
            .move_to_trash(vec![entry("run-1", TrashContent::Artifact(file))])
            .await
            .unwrap()
    };
    log_file(&tracking, 1, "plot", "a").await;
    let old = delete().await;
    log_file(&tracking, 2, "plot", "b").await;
    let error = tracking.restore_from_trash(old.clone()).await.unwrap_err();
    assert!(error.to_string().contains("newer artifact"), "{error}");
    let new = delete().await;
    tracking.erase_from_trash(new.clone()).await.unwrap();
    assert_eq!(tracking.restore_from_trash(new).await.unwrap(), []);
    tracking.restore_from_trash(old.clone()).await.unwrap();
    assert_eq!(tracking.erase_from_trash(old).await.unwrap().1, []);
    assert_eq!(
        tracking.artifact("run-1", "plot").await.unwrap(),
        Some("a".repeat(64))
    );
}
