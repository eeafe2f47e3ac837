//! Serving workloads and their model files, tested with real processes and sockets.

use super::support::{CoordinatorState, FakeCoordinator, assignment, hash};
use super::{Node, build_package, last_report};
use platform_proto::agent as wire;
use std::fs;
use std::io::{Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Sets how `serve.py` responds from now on.
fn set_response(node: &Node, run: u64, response: &str) {
    let work = node.attempt(run).join("work");
    fs::write(work.join("new"), response).unwrap();
    fs::rename(work.join("new"), work.join("answer")).unwrap();
}

fn server(coordinator: &FakeCoordinator, run: u64, response: &str) -> wire::Assignment {
    let mut desired = assignment(run, "exec python3 serve.py");
    desired.grace_ms = 60_000;
    let workload = desired.workload.as_mut().unwrap();
    workload.serves = true;
    workload.source_sha256 = coordinator.store(build_package(&[
        ("serve.py", include_bytes!("serve.py")),
        ("answer", response.as_bytes()),
    ]));
    desired
}

fn endpoint(seen: &CoordinatorState, run: u64) -> &str {
    seen.last(run).map_or("", |report| report.endpoint.as_str())
}

async fn wait_until_ready(coordinator: &FakeCoordinator, run: u64) -> PathBuf {
    let is_ready = |seen: &CoordinatorState| !endpoint(seen, run).is_empty();
    coordinator.wait_until("an endpoint", is_ready).await;
    let endpoint = coordinator.with(|seen| endpoint(seen, run).to_owned());
    PathBuf::from(endpoint.strip_prefix("unix:").unwrap())
}

async fn wait_until_unready(coordinator: &FakeCoordinator, run: u64) {
    let is_closed = |seen: &CoordinatorState| endpoint(seen, run).is_empty();
    coordinator.wait_until("no endpoint", is_closed).await;
}

/// Sends a prediction request as a gateway would.
fn predict(socket: &Path) -> String {
    let mut stream = UnixStream::connect(socket).unwrap();
    stream
        .write_all(b"GET /predict HTTP/1.1\r\nHost: model\r\nConnection: close\r\n\r\n")
        .unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_becomes_ready_and_drains_on_stop() {
    let coordinator = FakeCoordinator::start().await;
    let node = Node::start(&coordinator);
    coordinator
        .assign(vec![server(&coordinator, 1, "503")])
        .await;
    coordinator
        .wait_until("running", |seen| seen.running(1))
        .await;
    assert_eq!(last_report(&coordinator, 1).endpoint, "");
    set_response(&node, 1, "200");
    let socket = wait_until_ready(&coordinator, 1).await;
    assert!(predict(&socket).contains(" 200 "));
    let folder = fs::metadata(socket.parent().unwrap()).unwrap();
    assert_eq!(folder.permissions().mode() & 0o777, 0o700);

    coordinator.stop(1, "scaled down").await;
    wait_until_unready(&coordinator, 1).await;
    assert_eq!(
        last_report(&coordinator, 1).state(),
        wire::MemberState::Running
    );
    assert!(
        predict(&socket).contains(" 200 "),
        "the replica should serve while it drains"
    );
    fs::write(node.attempt(1).join("work/drained"), "").unwrap();
    coordinator
        .wait_until("the run to end", |seen| seen.ended(1))
        .await;
    assert_eq!(last_report(&coordinator, 1).end(), wire::EndKind::Stopped);
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_is_unready_while_hung_and_after_exit() {
    let coordinator = FakeCoordinator::start().await;
    let node = Node::start(&coordinator);
    coordinator
        .assign(vec![server(&coordinator, 1, "200")])
        .await;
    wait_until_ready(&coordinator, 1).await;
    set_response(&node, 1, "hang");
    wait_until_unready(&coordinator, 1).await;
    assert_eq!(
        last_report(&coordinator, 1).state(),
        wire::MemberState::Running
    );
    set_response(&node, 1, "200");
    wait_until_ready(&coordinator, 1).await;
    set_response(&node, 1, "die");
    coordinator
        .wait_until("the run to end", |seen| seen.ended(1))
        .await;
    let end = last_report(&coordinator, 1);
    assert_eq!((end.exit_code, end.endpoint.as_str()), (3, ""));
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_with_long_socket_path_stays_ready_across_agent_restart() {
    let coordinator = FakeCoordinator::start().await;
    let deep = tempfile::Builder::new()
        .prefix(&"deep-".repeat(30))
        .tempdir();
    let mut node = Node::start_in(deep.unwrap(), &coordinator);
    coordinator
        .assign(vec![server(&coordinator, 1, "200")])
        .await;
    let socket = wait_until_ready(&coordinator, 1).await;
    assert!(!socket.starts_with(node.folder.path()));

    node.stop().await;
    assert!(predict(&socket).contains(" 200 "));
    node.start_agent(&coordinator);
    coordinator
        .wait_until("hello again", |seen| seen.hellos.len() == 2)
        .await;
    let held = coordinator.with(|seen| seen.hellos[1].held[0].clone());
    assert_eq!(held.endpoint, format!("unix:{}", socket.display()));
    // The restarted agent keeps probing instead of trusting the persisted state.
    set_response(&node, 1, "503");
    wait_until_unready(&coordinator, 1).await;

    fs::write(node.attempt(1).join("work/drained"), "").unwrap();
    coordinator.stop(1, "enough").await;
    coordinator
        .wait_until("the run to end", |seen| seen.ended(1))
        .await;
    coordinator.retire(1).await;
    let folder = node.attempt(1);
    while folder.exists() {
        tokio::task::yield_now().await;
    }
    assert!(!socket.parent().unwrap().exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_becomes_ready_after_crash_while_persisting_readiness() {
    for (when, is_known) in [("before", false), ("after", true)] {
        let coordinator = FakeCoordinator::start().await;
        let folder = tempfile::tempdir().unwrap();
        let mut dying = Command::new(env!("CARGO_BIN_EXE_agent-harness"))
            .args(["agent", &coordinator.url])
            .arg(folder.path())
            .env("PLATFORM_CRASH_AT", format!("{when} persist ready#1"))
            .spawn()
            .unwrap();
        coordinator
            .assign(vec![server(&coordinator, 1, "200")])
            .await;
        let ended = tokio::task::spawn_blocking(move || dying.wait()).await;
        assert_eq!(ended.unwrap().unwrap().signal(), Some(9), "{when}");
        let _node = Node::start_in(folder, &coordinator);
        let came_back = |seen: &CoordinatorState| seen.hellos.len() == 2;
        coordinator.wait_until("the next agent", came_back).await;
        let held = coordinator.with(|seen| seen.hellos[1].held[0].clone());
        assert_eq!(!held.endpoint.is_empty(), is_known, "{when}");
        let socket = wait_until_ready(&coordinator, 1).await;
        assert!(predict(&socket).contains(" 200 "), "{when}");
    }
}

fn manifest(files: &[(&str, &[u8])]) -> Vec<u8> {
    let files: Vec<serde_json::Value> = files
        .iter()
        .map(|(path, bytes)| {
            serde_json::json!({"path": path, "sha256": hash(bytes), "size_bytes": bytes.len()})
        })
        .collect();
    serde_json::json!({ "files": files })
        .to_string()
        .into_bytes()
}

#[tokio::test(flavor = "multi_thread")]
async fn listed_model_files_are_added_to_run_folder_as_private_copies() {
    let coordinator = FakeCoordinator::start().await;
    let _node = Node::start(&coordinator);
    let files: [(&str, &[u8]); 3] = [
        ("model/weights.bin", b"weights\n"),
        ("model/empty", b""),
        ("requirements.txt", b"# nothing but a comment\n"),
    ];
    for (_, bytes) in files {
        coordinator.store(bytes.to_vec());
    }
    let source = coordinator.store(build_package(&[(
        "main.sh",
        b"cat model/weights.bin model/empty; ls",
    )]));
    let list = coordinator.store(manifest(&files));
    let desired = |run| {
        let script =
            "sh main.sh; echo $VIRTUAL_ENV | grep -c attempts; echo spoilt > model/weights.bin";
        let mut desired = assignment(run, script);
        let workload = desired.workload.as_mut().unwrap();
        workload.source_sha256.clone_from(&source);
        workload.files_sha256.clone_from(&list);
        workload.requirements_path = "requirements.txt".into();
        desired
    };
    for run in [1, 2] {
        coordinator.assign(vec![desired(run)]).await;
        coordinator
            .wait_until("drained", |seen| {
                seen.ended(run) && seen.drained.contains(&run)
            })
            .await;
        assert_eq!(last_report(&coordinator, run).exit_code, 0);
        let log = coordinator.with(|seen| {
            let record = &seen.journals[&(format!("run-{run}"), "agent-1-0".to_owned())][0];
            let log = &seen.blobs[record["sha256"].as_str().unwrap()];
            String::from_utf8_lossy(log).into_owned()
        });
        // Check only the end of the log, because installer output may come first.
        let has_output = log.ends_with("weights\nmain.sh\nmodel\nrequirements.txt\n1\n");
        assert!(has_output, "{log}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_file_list_is_user_error_naming_the_file() {
    let coordinator = FakeCoordinator::start().await;
    let _node = Node::start(&coordinator);
    let file = coordinator.store(b"file".to_vec());
    let list = |path: &str, sha256: &str, size_bytes: u64| {
        let entry = serde_json::json!({"path": path, "sha256": sha256, "size_bytes": size_bytes});
        serde_json::json!({"files": [entry]})
            .to_string()
            .into_bytes()
    };
    let mut symlink = tar::Header::new_gnu();
    symlink.set_entry_type(tar::EntryType::Symlink);
    symlink.set_size(0);
    let mut package = tar::Builder::new(Vec::new());
    package
        .append_link(&mut symlink, "inside", "there")
        .unwrap();
    let package = package.into_inner().unwrap();
    let source = coordinator.store(zstd::encode_all(package.as_slice(), 1).unwrap());
    let cases = [
        (list("../x", &file, 4), "plain relative path"),
        (list("x", &file, 5), "expected 5 bytes, got 4"),
        (list("x", &hash(b"never stored"), 4), "file \"x\": "),
        (list("inside", &file, 4), "conflicts with an entry"),
        (list("inside/x", &file, 4), "conflicts with an entry"),
        (b"no list".to_vec(), "invalid file list"),
        (vec![b' '; (32 << 20) + 1], "the limit is 33554432"),
    ];
    for (run, (list, expected)) in (1..).zip(cases) {
        let mut desired = assignment(run, "true");
        let workload = desired.workload.as_mut().unwrap();
        workload.source_sha256.clone_from(&source);
        workload.files_sha256 = coordinator.store(list);
        coordinator.assign(vec![desired]).await;
        coordinator
            .wait_until("the run to end", |seen| seen.ended(run))
            .await;
        let report = last_report(&coordinator, run);
        assert_eq!(report.end(), wire::EndKind::LaunchFailed);
        assert!(!report.node_fault, "{report:?}");
        assert!(report.message.contains(expected), "{report:?}");
    }
}
