//! Tests with real containers. They are skipped without a Docker daemon.

mod environments;
mod exceptions;
mod hostile;

use super::*;
use agent_core::Exit;
use agent_runtime::RuntimeEvent;
use platform_e2e::{preconditions, require_docker, skip, skip_part};
use tempfile::TempDir;

const PYTHON: &str = "platform-test/python:2";
/// How long tests wait for a container. A loaded machine takes seconds to start one.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A test node with its own folder. `close` removes its containers.
struct Node {
    folder: TempDir,
    /// Stands in for the agent process: shutting it down cancels all of the runtime's tasks.
    process: Option<tokio::runtime::Runtime>,
    runtime: Arc<DockerRuntime>,
    events: mpsc::UnboundedReceiver<RuntimeEvent>,
}

type RuntimeParts = (
    tokio::runtime::Runtime,
    Arc<DockerRuntime>,
    mpsc::UnboundedReceiver<RuntimeEvent>,
);

async fn connect(
    folder: &Path,
    images: ImageSettings,
    binds: Binds,
) -> Result<RuntimeParts, LaunchFailure> {
    let (context, events) = context(folder, binds);
    let process = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .unwrap();
    let folder = folder.to_owned();
    let connecting =
        process.spawn(async move { DockerRuntime::connect(context, &folder, images).await });
    match connecting.await.unwrap() {
        Ok(runtime) => Ok((process, runtime, events)),
        Err(failure) => {
            process.shutdown_background();
            Err(failure)
        }
    }
}

fn images(registry: Option<String>) -> ImageSettings {
    ImageSettings {
        registry,
        limit: 20,
        credentials_file: None,
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(process) = self.process.take() {
            process.shutdown_background();
        }
    }
}

impl Node {
    /// Returns `None` if the test must be skipped.
    async fn open() -> Option<Self> {
        Self::open_with(images(None)).await
    }

    async fn open_with_binds(binds: Binds) -> Option<Self> {
        Self::open_as(images(None), binds).await
    }

    async fn open_with(images: ImageSettings) -> Option<Self> {
        Self::open_as(images, Binds::default()).await
    }

    async fn open_as(images: ImageSettings, binds: Binds) -> Option<Self> {
        if !require_docker() {
            return None;
        }
        let folder = tempfile::tempdir().unwrap();
        let (process, runtime, events) = connect(folder.path(), images, binds).await.unwrap();
        Some(Self {
            folder,
            process: Some(process),
            runtime,
            events,
        })
    }

    async fn crash(&mut self) {
        let process = self.process.take().unwrap();
        tokio::task::spawn_blocking(move || process.shutdown_timeout(TIMEOUT))
            .await
            .unwrap();
    }

    /// Restarts the agent in the same folder. Only the disk and the daemon keep their state.
    async fn restart(&mut self) {
        if self.process.is_some() {
            self.crash().await;
        }
        let connecting = connect(self.folder.path(), images(None), Binds::default());
        let (process, runtime, events) = connecting.await.unwrap();
        self.process = Some(process);
        self.runtime = runtime;
        self.events = events;
    }

    fn attempt(&self, run: u64, image: &str, command: &[&str]) -> Attempt {
        attempt(self.folder.path(), run, image, command)
    }

    fn shell(&self, run: u64, script: &str) -> Attempt {
        self.attempt(run, BUSYBOX, &["sh", "-c", script])
    }

    async fn prepare(&self, attempt: &Arc<Attempt>) -> Result<(), LaunchFailure> {
        let (sender, _progress) = mpsc::unbounded_channel();
        let progress = Progress::new(attempt.key(), sender);
        Arc::clone(&self.runtime)
            .prepare(Arc::clone(attempt), progress)
            .await
    }

    async fn start(&self, attempt: Attempt) -> Arc<Attempt> {
        let attempt = Arc::new(attempt);
        self.prepare(&attempt).await.unwrap();
        self.runtime.start(Arc::clone(&attempt));
        attempt
    }

    async fn next(&mut self) -> Observation {
        let event = tokio::time::timeout(TIMEOUT, self.events.recv());
        event
            .await
            .expect("timed out waiting for an event")
            .unwrap()
            .observation
    }

    async fn running(&mut self) {
        let observed = self.next().await;
        assert!(
            matches!(observed, Observation::Running { .. }),
            "{observed:?}"
        );
    }

    async fn ended(&mut self) -> Exit {
        match self.next().await {
            Observation::Ended { exit, .. } => exit,
            other => panic!("expected an exit, got {other:?}"),
        }
    }

    async fn containers(&self) -> Vec<String> {
        let shared = &self.runtime.shared;
        shared.daemon.container_names(&shared.owner).await.unwrap()
    }

    async fn close(self) {
        for name in self.containers().await {
            self.runtime.shared.daemon.remove(&name).await.unwrap();
        }
    }
}

/// Polls until the file contains `text`.
async fn wait_for_text(path: PathBuf, text: &str) {
    let poll = async {
        while !fs::read_to_string(&path).is_ok_and(|found| found.contains(text)) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, poll)
        .await
        .unwrap_or_else(|_| {
            panic!(
                "timed out waiting for {} to contain {text:?}",
                path.display()
            )
        });
}

fn log_of(attempt: &Attempt) -> String {
    fs::read_to_string(attempt.log()).unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread")]
async fn container_gets_expected_environment_and_complete_log() {
    let Some(mut node) = Node::open().await else {
        return;
    };
    let script = "import os, sys, engineersofai_platform as p\n\
        print(os.getcwd(), p.HERE, os.environ['MINE'], os.environ['PLATFORM_RUN_ID'])\n\
        print(os.environ['CUDA_VISIBLE_DEVICES'], os.environ['NVIDIA_VISIBLE_DEVICES'])\n\
        open(os.environ['PLATFORM_SPOOL'] + '/mark', 'w').write('spooled')\n\
        open('made', 'w').write('kept')\n\
        try: open('/platform/sdk/x', 'w')\n\
        except OSError as error: print('sdk:', error.strerror)\n\
        status = dict(line.split(':\\t', 1) for line in open('/proc/self/status').read().splitlines())\n\
        print(status['CapEff'], status['Seccomp'], status['NoNewPrivs'])\n\
        print('to stderr', file=sys.stderr)\n\
        sys.stdout.write('no newline')\n\
        sys.stdout.flush()\n\
        sys.exit(7)\n";
    let mut attempt = node.attempt(1, PYTHON, &["python", "-c", script]);
    attempt.assignment.devices = vec![GrantedDevice {
        id: "SIM-rig-3".to_owned(),
        index: 3,
        share_milli: 1_000,
        memory_mib: 0,
        model: "T4-16G".to_owned(),
        simulated: true,
    }];
    let attempt = node.start(attempt).await;
    node.running().await;
    assert_eq!(node.ended().await, Exit::Exited { code: 7 });
    let log = log_of(&attempt);
    assert!(log.contains("/platform/work 1 yes run-1\n"), "{log}");
    assert!(log.contains("3 void\n"), "{log}");
    assert!(log.contains("sdk: Read-only file system\n"), "{log}");
    // No capabilities, seccomp enabled and no new privileges.
    assert!(log.contains("0000000000000000 2 1\n"), "{log}");
    assert!(
        log.contains("to stderr\n") && log.contains("no newline"),
        "{log}"
    );
    let read = |path: PathBuf| fs::read_to_string(path).unwrap();
    assert_eq!(read(attempt.spool().join("mark")), "spooled");
    assert_eq!(read(attempt.work().join("made")), "kept");
    node.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn second_start_reports_container_state_without_running_it_again() {
    let Some(mut node) = Node::open().await else {
        return;
    };
    let attempt = node
        .start(node.shell(1, "echo once >> count; until [ -e go ]; do sleep 0.1; done"))
        .await;
    node.runtime.start(Arc::clone(&attempt));
    node.running().await;
    node.runtime.start(Arc::clone(&attempt));
    node.running().await;
    assert_eq!(node.containers().await.len(), 1);
    assert_eq!(node.runtime.processes().len(), 1);
    fs::write(attempt.work().join("go"), "").unwrap();
    assert_eq!(node.ended().await, Exit::Exited { code: 0 });
    assert!(node.runtime.processes().is_empty());
    node.runtime.start(Arc::clone(&attempt));
    assert_eq!(node.ended().await, Exit::Exited { code: 0 });
    assert_eq!(
        fs::read_to_string(attempt.work().join("count")).unwrap(),
        "once\n"
    );
    node.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sigterm_lets_workload_save_and_sigkill_does_not() {
    let Some(mut node) = Node::open().await else {
        return;
    };
    let saving = "trap 'echo saved; exit 9' TERM; echo ready; while :; do sleep 0.1; done";
    let graceful = node.start(node.shell(1, saving)).await;
    node.running().await;
    wait_for_text(graceful.log(), "ready").await;
    node.runtime.signal(graceful.key(), Signal::Terminate);
    assert_eq!(node.ended().await, Exit::Exited { code: 9 });
    // Ignore the "Terminated" line that the shell may print for its child.
    let output = log_of(&graceful).replace("Terminated\n", "");
    assert_eq!(output, "ready\nsaved\n");
    let ignoring = "trap 'echo asked' TERM; echo ready; while :; do sleep 0.1; done";
    let ignoring = node.start(node.shell(2, ignoring)).await;
    node.running().await;
    wait_for_text(ignoring.log(), "ready").await;
    node.runtime.signal(ignoring.key(), Signal::Terminate);
    wait_for_text(ignoring.log(), "asked").await;
    // A restarted agent repeats the stop, but the workload must not get a second SIGTERM.
    node.runtime.signal(ignoring.key(), Signal::Terminate);
    node.runtime.signal(ignoring.key(), Signal::Kill);
    assert_eq!(node.ended().await, Exit::Signaled { signal: 9 });
    assert_eq!(log_of(&ignoring).matches("asked").count(), 1);
    node.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn script_uses_available_interpreter_or_reports_missing_one() {
    let Some(mut node) = Node::open().await else {
        return;
    };
    let scripts = [
        ("plain.sh", "#!/bin/sh\necho \"by sh: $1\"\n"),
        ("strict.sh", "#!/bin/bash\necho never\n"),
    ];
    for (run, program, script, expected) in [
        (1, "bash", "plain.sh", None),
        (2, "bash", "strict.sh", Some("has no bash")),
        (3, "python", "train.py", Some("has no python")),
        (4, "./strict.sh", "", Some("has no /bin/bash")),
    ] {
        let attempt = Arc::new(node.attempt(run, BUSYBOX, &[program, script, "once"]));
        node.prepare(&attempt).await.unwrap();
        for (name, content) in scripts {
            fs::write(attempt.work().join(name), content).unwrap();
        }
        node.runtime.start(Arc::clone(&attempt));
        match (node.next().await, expected) {
            (Observation::Running { .. }, None) => {
                assert_eq!(node.ended().await, Exit::Exited { code: 0 });
                assert_eq!(log_of(&attempt), "by sh: once\n");
            }
            (
                Observation::LaunchFailed {
                    message,
                    node_fault,
                },
                Some(expected),
            ) => {
                assert!(!node_fault && message.contains(expected), "{message}");
            }
            (observed, expected) => panic!("expected {expected:?}, got {observed:?}"),
        }
    }
    node.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn child_of_shell_script_can_save_before_container_exits() {
    let Some(mut node) = Node::open().await else {
        return;
    };
    let attempt = Arc::new(node.attempt(1, PYTHON, &["sh", "train.sh"]));
    node.prepare(&attempt).await.unwrap();
    let script = "python -c \"import signal, subprocess, sys, time\n\
        loads = subprocess.Popen(['sleep', '1000'])\n\
        save = lambda: print('saved' if loads.poll() is None else 'lost')\n\
        signal.signal(signal.SIGTERM, lambda *_: (time.sleep(0.5), save(), sys.exit()))\n\
        print('ready', flush=True)\n\
        while True: time.sleep(60)\"\necho never\n";
    fs::write(attempt.work().join("train.sh"), script).unwrap();
    node.runtime.start(Arc::clone(&attempt));
    node.running().await;
    wait_for_text(attempt.log(), "ready").await;
    node.runtime.signal(attempt.key(), Signal::Terminate);
    assert_eq!(node.ended().await, Exit::Signaled { signal: 15 });
    assert_eq!(log_of(&attempt), "ready\nsaved\n");
    node.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn agent_restart_neither_loses_nor_duplicates_log_lines() {
    let Some(mut node) = Node::open().await else {
        return;
    };
    let counting = "i=0; while [ $i -lt 2000 ]; do i=$((i+1)); echo line $i; \
        if [ $i = 500 ]; then until [ -e go ]; do sleep 0.05; done; fi; done";
    let alive = node.start(node.shell(1, counting)).await;
    node.running().await;
    let ends_meanwhile = node
        .start(node.shell(
            2,
            "echo before; until [ -e go ]; do sleep 0.05; done; echo after; exit 4",
        ))
        .await;
    node.running().await;
    let orphan = node.start(node.shell(3, "while :; do sleep 1; done")).await;
    node.running().await;
    wait_for_text(alive.log(), "line 500\n").await;
    wait_for_text(ends_meanwhile.log(), "before\n").await;

    node.crash().await;
    // Simulate a partial last write.
    for attempt in [&alive, &ends_meanwhile] {
        let held = fs::metadata(attempt.log()).unwrap().len();
        let log = fs::OpenOptions::new().write(true).open(attempt.log());
        log.unwrap().set_len(held - 3).unwrap();
    }
    fs::write(ends_meanwhile.work().join("go"), "").unwrap();
    let name = node
        .runtime
        .shared
        .owner
        .container_name(ends_meanwhile.key());
    node.runtime.shared.daemon.wait(&name).await;
    node.restart().await;
    let held = vec![Arc::clone(&alive), Arc::clone(&ends_meanwhile)];
    let observed = node.runtime.adopt(held).await.unwrap();
    assert_eq!(observed.len(), 2);
    assert!(matches!(observed[0], (key, Observation::Running { .. }) if key == alive.key()));
    assert!(
        matches!(&observed[1], (key, Observation::Ended { exit: Exit::Exited { code: 4 }, .. }) if *key == ends_meanwhile.key()),
        "{observed:?}"
    );
    assert_eq!(log_of(&ends_meanwhile), "before\nafter\n");
    let orphan_name = node.runtime.shared.owner.container_name(orphan.key());
    assert!(!node.containers().await.contains(&orphan_name));

    fs::write(alive.work().join("go"), "").unwrap();
    assert_eq!(node.ended().await, Exit::Exited { code: 0 });
    let expected: String = (1..=2_000).map(|line| format!("line {line}\n")).collect();
    assert_eq!(log_of(&alive), expected);
    node.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn platform_message_added_to_log_does_not_drop_container_output() {
    let Some(mut node) = Node::open().await else {
        return;
    };
    // The script prints a line that is long enough for the daemon to split it into chunks.
    let script = "echo before; until [ -e go ]; do sleep 0.05; done; \
        head -c 50000 /dev/zero | tr '\\0' x; echo; echo after";
    let attempt = node.start(node.shell(1, script)).await;
    node.running().await;
    wait_for_text(attempt.log(), "before\n").await;
    node.crash().await;
    agent_runtime::attempt::logs::append_notice(&attempt.log(), "something is said").unwrap();
    fs::write(attempt.work().join("go"), "").unwrap();
    node.restart().await;
    node.runtime
        .adopt(vec![Arc::clone(&attempt)])
        .await
        .unwrap();
    wait_for_text(attempt.log(), "after\n").await;
    let long = "x".repeat(50_000);
    let expected = format!("before\n[platform: something is said]\n{long}\nafter\n");
    assert!(log_of(&attempt) == expected, "{:.200}", log_of(&attempt));
    node.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn externally_removed_container_is_lost_and_not_restarted() {
    let Some(mut node) = Node::open().await else {
        return;
    };
    let attempt = node
        .start(node.shell(1, "echo one; while :; do sleep 0.1; done"))
        .await;
    node.running().await;
    wait_for_text(attempt.log(), "one").await;
    let name = node.runtime.shared.owner.container_name(attempt.key());
    node.runtime.shared.daemon.remove(&name).await.unwrap();
    assert!(matches!(node.ended().await, Exit::Lost { .. }));
    node.restart().await;
    let observed = node
        .runtime
        .adopt(vec![Arc::clone(&attempt)])
        .await
        .unwrap();
    assert!(
        matches!(
            &observed[..],
            [(
                _,
                Observation::Ended {
                    exit: Exit::Lost { .. },
                    ..
                }
            )]
        ),
        "{observed:?}"
    );
    node.runtime.start(Arc::clone(&attempt));
    assert!(matches!(node.ended().await, Exit::Lost { .. }));
    assert!(node.containers().await.is_empty());
    node.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_agent_does_not_take_over_attempt_that_never_started() {
    let Some(mut node) = Node::open().await else {
        return;
    };
    let attempt = Arc::new(node.shell(1, "true"));
    assert_eq!(
        node.runtime.adopt(vec![Arc::clone(&attempt)]).await,
        Ok(Vec::new())
    );
    node.prepare(&attempt).await.unwrap();
    node.runtime.start(Arc::clone(&attempt));
    node.running().await;
    assert_eq!(node.ended().await, Exit::Exited { code: 0 });
    node.runtime.forget(attempt.key());
    let gone = async {
        while !node.containers().await.is_empty() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, gone).await.expect("removed");
    node.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn exceeding_memory_limit_reports_oom() {
    let Some(mut node) = Node::open().await else {
        return;
    };
    let script = "held = [bytearray(b'x' * (1 << 20)) for _ in range(512)]";
    let mut attempt = node.attempt(1, PYTHON, &["python", "-c", script]);
    attempt.assignment.memory_mib = 64;
    attempt.assignment.cpu_milli = 500;
    node.start(attempt).await;
    node.running().await;
    let exit = node.ended().await;
    assert!(
        matches!(&exit, Exit::OutOfMemory { message } if message.contains("64 MiB")),
        "{exit:?}"
    );
    node.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn shm_size_defaults_to_memory_limit() {
    let Some(mut node) = Node::open().await else {
        return;
    };
    let size =
        "import os; about = os.statvfs('/dev/shm'); print(about.f_blocks * about.f_frsize >> 20)";
    for (run, shm_size_mib, expected) in [(1, Some(96), "96\n"), (2, None, "256\n")] {
        let mut attempt = node.attempt(run, PYTHON, &["python", "-c", size]);
        attempt.assignment.memory_mib = 256;
        attempt.assignment.workload.launch.shm_size_mib = shm_size_mib;
        let attempt = node.start(attempt).await;
        node.running().await;
        assert_eq!(node.ended().await, Exit::Exited { code: 0 });
        assert_eq!(log_of(&attempt), expected);
    }
    node.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unavailable_image_fails_launch_as_user_fault() {
    let Some(node) = Node::open().await else {
        return;
    };
    // Use a closed loopback port as the unreachable registry, so that the pull fails immediately.
    for (image, expected) in [
        ("127.0.0.1:1/team/nothing:1", "cannot be reached"),
        ("Not A Name", "invalid image name"),
    ] {
        let attempt = Arc::new(node.attempt(1, image, &["true"]));
        let failure = node.prepare(&attempt).await.unwrap_err();
        assert!(!failure.node_fault, "{failure}");
        assert!(
            failure.message.contains(image) && failure.message.contains(expected),
            "{failure}"
        );
    }
    node.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn working_folder_must_exist_inside_uploaded_folder() {
    let Some(node) = Node::open().await else {
        return;
    };
    for folder in ["../up", "/etc", "absent"] {
        let mut attempt = node.shell(1, "true");
        attempt.assignment.workload.working_folder = folder.to_owned();
        let failure = node.prepare(&Arc::new(attempt)).await.unwrap_err();
        assert!(
            !failure.node_fault && failure.message.contains(folder),
            "{failure}"
        );
    }
    node.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn signal_during_start_is_delivered() {
    let Some(mut node) = Node::open().await else {
        return;
    };
    let attempt = node
        .start(node.shell(1, "while :; do sleep 0.1; done"))
        .await;
    node.runtime.signal(attempt.key(), Signal::Kill);
    node.running().await;
    assert_eq!(node.ended().await, Exit::Signaled { signal: 9 });
    node.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn serving_socket_is_reachable_but_symlink_is_rejected() {
    let Some(mut node) = Node::open().await else {
        return;
    };
    let script = "import os, socket\n\
        place = os.environ['PLATFORM_SERVE_SOCKET']\n\
        server = socket.socket(socket.AF_UNIX)\n\
        server.bind(place)\n\
        server.listen()\n\
        print('listening', flush=True)\n\
        server.accept()[0].sendall(b'hello')\n\
        os.remove(place)\n\
        os.symlink('/run/docker.sock', place)\n";
    let mut attempt = node.attempt(1, PYTHON, &["python", "-c", script]);
    attempt.assignment.workload.serves = true;
    let attempt = node.start(attempt).await;
    node.running().await;
    wait_for_text(attempt.log(), "listening").await;
    let socket = attempt.socket().unwrap();
    let mut stream = platform_transport::connect_unix_socket(&socket)
        .await
        .unwrap();
    let mut greeting = [0; 5];
    tokio::io::AsyncReadExt::read_exact(&mut stream, &mut greeting)
        .await
        .unwrap();
    assert_eq!(&greeting, b"hello");
    assert_eq!(node.ended().await, Exit::Exited { code: 0 });
    assert!(socket.is_symlink());
    assert!(
        platform_transport::connect_unix_socket(&socket)
            .await
            .is_err()
    );
    node.close().await;
}
