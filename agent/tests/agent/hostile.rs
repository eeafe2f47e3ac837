//! Tests the agent against malicious workloads that tamper with the files that it reads and writes.

use super::support::{FakeCoordinator, assignment};
use super::{Node, last_report};
use platform_proto::agent as wire;
use std::fs;

#[tokio::test(flavor = "multi_thread")]
async fn symlinks_and_fifos_in_journal_cannot_redirect_or_block_agent() {
    let coordinator = FakeCoordinator::start().await;
    let node = Node::start(&coordinator);
    let victim = node.folder.path().join("victim");
    fs::write(&victim, "untouched").unwrap();
    let record = r#"{"s":1,"k":"tags","tags":{"a":"b"}}"#;
    let script = format!(
        "lay() {{ mkdir -p $PLATFORM_SPOOL/run-1/w-$1; cd $PLATFORM_SPOOL/run-1/w-$1; }}; \
         lay 0000000000000001; ln -s {victim} watermark.new; ln -s {victim} results.ndjson; \
         mkfifo watermark 00000000.ndjson; echo '{record}' > 00000001.ndjson; \
         lay 0000000000000004; mkdir watermark.new; echo '{record}' > 00000001.ndjson; \
         lay 0000000000000002; ln -s {victim} 00000001.ndjson; ln -s /dev/zero watermark; \
         ln -s {folder} ../w-0000000000000003",
        victim = victim.display(),
        folder = node.folder.path().display(),
    );
    coordinator
        .assign(vec![assignment(1, &script), assignment(2, "echo well")])
        .await;
    for run in [1, 2] {
        coordinator
            .wait_until("drained", |seen| {
                seen.ended(run) && seen.drained.contains(&run)
            })
            .await;
        let report = last_report(&coordinator, run);
        assert_eq!(
            (report.end(), report.exit_code),
            (wire::EndKind::Exited, 0),
            "{report:?}"
        );
    }
    assert_eq!(fs::read_to_string(&victim).unwrap(), "untouched");
    let writer = ("run-1".to_owned(), "w-0000000000000001".to_owned());
    let records = coordinator.with(|seen| seen.journals[&writer].clone());
    assert_eq!(records[0]["tags"]["a"], "b");
}

#[tokio::test(flavor = "multi_thread")]
async fn daemonized_process_is_killed_with_its_run() {
    let coordinator = FakeCoordinator::start().await;
    let node = Node::start(&coordinator);
    let pid_file = node.folder.path().join("number");
    let daemon = format!(
        "echo $$ > {0}.new; mv {0}.new {0}; exec sleep 1000",
        pid_file.display()
    );
    let script = format!(
        "setsid -f sh -c '{daemon}'; until [ -e {} ]; do :; done",
        pid_file.display()
    );
    coordinator.assign(vec![assignment(1, &script)]).await;
    coordinator
        .wait_until("the run to end", |seen| seen.ended(1))
        .await;
    let process = fs::read_to_string(&pid_file).unwrap();
    let cmdline = format!("/proc/{}/cmdline", process.trim());
    while fs::read(&cmdline).is_ok_and(|cmdline| !cmdline.is_empty()) {
        tokio::task::yield_now().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn removes_deeply_nested_folders() {
    let coordinator = FakeCoordinator::start().await;
    let node = Node::start(&coordinator);
    let nest = "import os\n\
        for _ in range(20_000):\n    os.mkdir('d')\n    os.chdir('d')\n";
    let script = format!("python3 -c \"{nest}\"");
    coordinator.assign(vec![assignment(1, &script)]).await;
    coordinator
        .wait_until("drained", |seen| seen.drained == [1])
        .await;
    assert_eq!(last_report(&coordinator, 1).exit_code, 0);
    coordinator.retire(1).await;
    while node.attempt(1).exists() {
        tokio::task::yield_now().await;
    }
    coordinator.assign(vec![assignment(2, "true")]).await;
    coordinator
        .wait_until("the next run to end", |seen| seen.ended(2))
        .await;
}
