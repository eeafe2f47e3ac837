//! Tests restarting the agent with truncated or corrupt files in its data folder.

use super::support::{FakeCoordinator, assignment};
use super::{Node, last_report, stop_launcher};
use platform_proto::agent as wire;
use std::fs;

const WRITER: &str = "w-0123456789abcdef";

#[tokio::test(flavor = "multi_thread")]
async fn no_records_are_lost_when_saved_upload_position_is_corrupt() {
    const CORRUPTIONS: [Option<&str>; 3] = [None, Some("\0\0"), Some("95")];
    let coordinator = FakeCoordinator::start().await;
    let mut node = Node::start(&coordinator);
    let go = node.folder.path().join("go");
    let script = format!(
        r#"d=$PLATFORM_SPOOL/$PLATFORM_RUN_ID/{WRITER}; mkdir -p $d
records() {{ for i in $(seq $1 $2); do echo "{{\"s\":$i,\"k\":\"progress\",\"done\":$i,\"total\":30}}"; done; }}
records 1 10 >$d/00000001.ndjson; records 11 20 >$d/00000002.ndjson
until [ -e {} ]; do sleep 0.02; done; records 21 30 >>$d/00000002.ndjson; exit 7"#,
        go.display()
    );
    let runs = 1..=CORRUPTIONS.len() as u64;
    let assignments = runs.clone().map(|run| assignment(run, &script));
    coordinator.assign(assignments.collect()).await;
    let journal = |run| (format!("run-{run}"), WRITER.to_owned());
    let folder = |node: &Node, run| node.attempt(run).join(format!("spool/run-{run}/{WRITER}"));
    for run in runs.clone() {
        let folder = folder(&node, run);
        while fs::read_to_string(folder.join("watermark")).ok().as_deref() != Some("20")
            || folder.join("00000001.ndjson").exists()
        {
            tokio::task::yield_now().await;
        }
    }
    node.stop().await;
    for (run, damage) in runs.clone().zip(CORRUPTIONS) {
        let watermark = folder(&node, run).join("watermark");
        match damage {
            Some(damage) => fs::write(watermark, damage).unwrap(),
            None => fs::remove_file(watermark).unwrap(),
        }
    }
    fs::write(&go, "").unwrap();
    node.start_agent(&coordinator);
    for run in runs {
        coordinator
            .wait_until("the journal upload", |seen| {
                seen.ended(run) && seen.drained.contains(&run)
            })
            .await;
        assert_eq!(last_report(&coordinator, run).exit_code, 7);
        let kinds = coordinator.with(|seen| {
            let records = seen.journals[&journal(run)].iter();
            records
                .map(|record| record["done"].as_u64())
                .collect::<Vec<_>>()
        });
        assert_eq!(kinds, (1..=30).map(Some).collect::<Vec<_>>(), "run {run}");
        let log = fs::read_to_string(node.attempt(run).join("log")).unwrap();
        assert_eq!(log, "", "the log should report no lost records");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn corrupt_assignment_blocks_startup_until_moved_away() {
    let coordinator = FakeCoordinator::start().await;
    let mut node = Node::start(&coordinator);
    let go = node.folder.path().join("go");
    let script = format!("until [ -e {} ]; do sleep 0.02; done; exit 7", go.display());
    coordinator.assign(vec![assignment(1, &script)]).await;
    coordinator
        .wait_until("running", |seen| seen.running(1))
        .await;
    node.stop().await;
    let record = node.attempt(1).join("assignment.json");
    let contents = fs::read(&record).unwrap();
    fs::write(&record, &contents[..contents.len() / 2]).unwrap();

    node.start_agent(&coordinator);
    let error = node.running.take().unwrap().await.unwrap().unwrap_err();
    let error = error.to_string();
    assert!(error.contains("assignment.json is damaged"), "{error}");
    stop_launcher(node.folder.path());
    fs::rename(node.attempt(1), node.folder.path().join("moved")).unwrap();
    fs::write(&go, "").unwrap();
    node.start_agent(&coordinator);
    coordinator
        .wait_until("the run to end", |seen| seen.ended(1))
        .await;
    let report = last_report(&coordinator, 1);
    assert_eq!((report.end(), report.exit_code), (wire::EndKind::Exited, 7));
}
