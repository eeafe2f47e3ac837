//! Tests recovery from agent crashes at points in the code that the end-to-end tests do not reach.

use super::support::{CoordinatorState, FakeCoordinator, assignment, hash};
use super::{AgentProcess, last_report, stop_launcher};
use platform_proto::agent as wire;
use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const CRASH_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The event that makes the agent reach the code where the test crashes it.
#[derive(Clone, Copy, PartialEq)]
enum Trigger {
    /// The coordinator sends a notice for the run's log.
    Notice,
    /// The run registers a model, and the store returns a result.
    Model,
    /// The run exceeds the log size limit.
    Flood,
    /// The launcher dies before it records the run's exit.
    Launcher,
}

const CRASH_POINTS: [(&str, Trigger); 5] = [
    ("persist log.noted", Trigger::Notice),
    ("persist notice", Trigger::Notice),
    ("append to results.ndjson", Trigger::Model),
    ("persist log.cuts", Trigger::Flood),
    ("persist exit.json", Trigger::Launcher),
];

#[tokio::test(flavor = "multi_thread")]
async fn run_ends_and_uploads_after_agent_crash_at_each_write() {
    for (crash_point, trigger) in CRASH_POINTS {
        for when in ["before", "after"] {
            assert_survives_crash(&format!("{when} {crash_point}#1"), trigger).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn container_ignoring_sigterm_is_killed_after_agent_crash() {
    let image = "platform-test/busybox:1";
    if !platform_e2e::require_docker() {
        return;
    }
    for when in ["before", "after"] {
        let crash_point = format!("{when} call Docker to signal#1");
        let coordinator = FakeCoordinator::start().await;
        let folder = tempfile::tempdir().unwrap();
        let dying = start(&coordinator, folder.path(), &crash_point, &["--containers"]);
        let mut run = assignment(1, "trap '' TERM; while :; do sleep 0.1; done");
        run.grace_ms = 200;
        run.workload.as_mut().unwrap().image = image.to_owned();
        coordinator.assign(vec![run]).await;
        coordinator
            .wait_until("running", |seen| seen.running(1))
            .await;
        coordinator.stop(1, "cancelled by ada").await;
        wait_for_crash(dying, &crash_point).await;

        let _next = start(&coordinator, folder.path(), "", &["--containers"]);
        coordinator
            .wait_until(&crash_point, |seen| seen.ended(1))
            .await;
        assert_eq!(
            last_report(&coordinator, 1).end(),
            wire::EndKind::Stopped,
            "{crash_point}"
        );
        coordinator.retire(1).await;
        let attempt = folder.path().join("attempts/run-1-1-0");
        while attempt.exists() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Starts an agent that crashes at `crash_point`, or never if that is empty.
pub fn start(
    coordinator: &FakeCoordinator,
    folder: &Path,
    crash_point: &str,
    extra_args: &[&str],
) -> AgentProcess {
    let mut agent = Command::new(env!("CARGO_BIN_EXE_agent-harness"));
    let agent = agent.args(["agent", &coordinator.url]).arg(folder);
    AgentProcess {
        process: agent
            .args(extra_args)
            .env("PLATFORM_CRASH_AT", crash_point)
            .env("PLATFORM_SYSTEM_METRICS", "off")
            .spawn()
            .unwrap(),
        folder: folder.to_owned(),
    }
}

async fn wait_for_crash(mut dying: AgentProcess, crash_point: &str) {
    let ended = async {
        loop {
            if let Some(ended) = dying.process.try_wait().unwrap() {
                return ended;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let ended = tokio::time::timeout(CRASH_TIMEOUT, ended).await;
    assert_eq!(ended.expect(crash_point).signal(), Some(9), "{crash_point}");
    dying.forget();
}

async fn assert_survives_crash(crash_point: &str, trigger: Trigger) {
    let coordinator = FakeCoordinator::start().await;
    let folder = tempfile::tempdir().unwrap();
    let start = |crash_point: &str| start(&coordinator, folder.path(), crash_point, &[]);
    let dying = start(crash_point);
    let flood = match trigger {
        Trigger::Flood => {
            "head -c 2000000 /dev/zero; until [ -e ../log.cuts ]; do sleep 0.02; done"
        }
        _ => "",
    };
    let (go, weights) = (folder.path().join("go"), hash(b"weights"));
    let script = format!(
        r#"until [ -e {} ]; do sleep 0.02; done
d=$PLATFORM_SPOOL/$PLATFORM_RUN_ID; mkdir -p $d/files $d/w-0123456789abcdef
printf weights > $d/files/{weights}
echo '{{"s":1,"k":"model","name":"m","files":[{{"path":"w","sha256":"{weights}","size_bytes":7}}]}}' \
  > $d/w-0123456789abcdef/00000001.ndjson
{flood}"#,
        go.display()
    );
    let run = assignment(1, &script);
    coordinator.assign(vec![run.clone()]).await;
    coordinator
        .wait_until("running", |seen| seen.running(1))
        .await;
    match trigger {
        Trigger::Notice => {
            let notice = "its GPUs idle".to_owned();
            coordinator
                .assign(vec![wire::Assignment { notice, ..run }])
                .await;
        }
        Trigger::Model | Trigger::Flood => fs::write(&go, "").unwrap(),
        Trigger::Launcher => stop_launcher(folder.path()),
    }
    wait_for_crash(dying, crash_point).await;

    fs::write(&go, "").unwrap();
    let _next = start("");
    coordinator
        .wait_until(crash_point, |seen| seen.ended(1))
        .await;
    let expected = match trigger {
        Trigger::Launcher => wire::EndKind::Lost,
        _ => wire::EndKind::Exited,
    };
    assert_eq!(
        last_report(&coordinator, 1).end(),
        expected,
        "{crash_point}"
    );
    let is_stored = |seen: &CoordinatorState| seen.drained == [1];
    coordinator.wait_until(crash_point, is_stored).await;
}
