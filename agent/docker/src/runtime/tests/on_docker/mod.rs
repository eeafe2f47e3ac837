//! The runtime with a real engine and real containers. The tests skip without a Docker daemon.

mod environments;
mod exceptions;
mod hostile;

use super::*;
use agent_core::Exit;
use agent_runtime::RuntimeEvent;
use platform_e2e::{preconditions, require_docker, skip, skip_part};
use tempfile::TempDir;

const PYTHON: &str = "platform-test/python:2";
/// Longest wait for an event: a loaded machine starts a container in seconds.
const PATIENCE: Duration = Duration::from_secs(60);

/// A node with a folder of its own; its containers are removed with it.
struct Node {
    folder: TempDir,
    /// The agent's process, as far as a test can have one: all that the runtime does runs in here, and
    /// dies with it.
    process: Option<tokio::runtime::Runtime>,
    runtime: Arc<DockerRuntime>,
    events: mpsc::UnboundedReceiver<RuntimeEvent>,
}

type Connected = (
    tokio::runtime::Runtime,
    Arc<DockerRuntime>,
    mpsc::UnboundedReceiver<RuntimeEvent>,
);

async fn connect(
    folder: &Path,
    images: ImageSettings,
    binds: Binds,
) -> Result<Connected, LaunchFailure> {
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
        logins: None,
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
    /// `None`: the test is skipped.
    async fn open() -> Option<Self> {
        Self::open_with(images(None)).await
    }

    /// One whose containers see some of its folders.
    async fn open_showing(binds: Binds) -> Option<Self> {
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

    /// The agent dies: whatever it was doing stops where it stands.
    async fn die(&mut self) {
        let process = self.process.take().unwrap();
        tokio::task::spawn_blocking(move || process.shutdown_timeout(PATIENCE))
            .await
            .unwrap();
    }

    /// What an agent finds that starts over the same folder: nothing but the disk and the engine.
    async fn restart(&mut self) {
        if self.process.is_some() {
            self.die().await;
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
        let event = tokio::time::timeout(PATIENCE, self.events.recv());
        event.await.expect("an event in time").unwrap().observation
    }

    async fn running(&mut self) {
        let seen = self.next().await;
        assert!(matches!(seen, Observation::Running { .. }), "{seen:?}");
    }

    async fn ended(&mut self) -> Exit {
        match self.next().await {
            Observation::Ended { exit, .. } => exit,
            other => panic!("not an end: {other:?}"),
        }
    }

    async fn containers(&self) -> Vec<String> {
        let shared = &self.runtime.shared;
        shared.engine.names(&shared.place).await.unwrap()
    }

    async fn close(self) {
        for name in self.containers().await {
            self.runtime.shared.engine.remove(&name).await.unwrap();
        }
    }
}

/// Waits until a file holds a text; the folder is bound into the container, so no event exists for it.
async fn until_holds(path: PathBuf, text: &str) {
    let look = async {
        while !fs::read_to_string(&path).is_ok_and(|found| found.contains(text)) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(PATIENCE, look)
        .await
        .unwrap_or_else(|_| panic!("{} never held {text:?}", path.display()));
}

fn log_of(attempt: &Attempt) -> String {
    fs::read_to_string(attempt.log()).unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_runs_with_the_contract_and_its_log_is_whole_at_its_end() {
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
    // No capabilities, filtered system calls, and no way to more.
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
async fn starting_twice_starts_once_and_answers_with_what_is_known() {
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
async fn a_stop_lets_the_workload_save_and_a_kill_does_not() {
    let Some(mut node) = Node::open().await else {
        return;
    };
    let saving = "trap 'echo saved; exit 9' TERM; echo ready; while :; do sleep 0.1; done";
    let polite = node.start(node.shell(1, saving)).await;
    node.running().await;
    until_holds(polite.log(), "ready").await;
    node.runtime.signal(polite.key(), Signal::Terminate);
    assert_eq!(node.ended().await, Exit::Exited { code: 9 });
    // A shell may also say whom it has lost.
    let said = log_of(&polite).replace("Terminated\n", "");
    assert_eq!(said, "ready\nsaved\n");
    let deaf = "trap 'echo asked' TERM; echo ready; while :; do sleep 0.1; done";
    let deaf = node.start(node.shell(2, deaf)).await;
    node.running().await;
    until_holds(deaf.log(), "ready").await;
    node.runtime.signal(deaf.key(), Signal::Terminate);
    until_holds(deaf.log(), "asked").await;
    // An agent that comes after this one asks again, and a second time would be the last word.
    node.runtime.signal(deaf.key(), Signal::Terminate);
    node.runtime.signal(deaf.key(), Signal::Kill);
    assert_eq!(node.ended().await, Exit::Signaled { signal: 9 });
    assert_eq!(log_of(&deaf).matches("asked").count(), 1);
    node.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_script_is_run_by_what_its_image_has_and_what_is_missing_is_named() {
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
            (seen, expected) => panic!("{seen:?} and not {expected:?}"),
        }
    }
    node.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_shell_script_runs_may_save_its_work_before_the_container_ends() {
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
    until_holds(attempt.log(), "ready").await;
    node.runtime.signal(attempt.key(), Signal::Terminate);
    assert_eq!(node.ended().await, Exit::Signaled { signal: 15 });
    assert_eq!(log_of(&attempt), "ready\nsaved\n");
    node.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_that_comes_back_adopts_and_no_line_is_lost_or_doubled() {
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
    until_holds(alive.log(), "line 500\n").await;
    until_holds(ends_meanwhile.log(), "before\n").await;

    node.die().await;
    // As if the last append had been cut short.
    for attempt in [&alive, &ends_meanwhile] {
        let held = fs::metadata(attempt.log()).unwrap().len();
        let log = fs::OpenOptions::new().write(true).open(attempt.log());
        log.unwrap().set_len(held - 3).unwrap();
    }
    fs::write(ends_meanwhile.work().join("go"), "").unwrap();
    let name = node.runtime.shared.place.name(ends_meanwhile.key());
    node.runtime.shared.engine.wait(&name).await;
    node.restart().await;
    let held = vec![Arc::clone(&alive), Arc::clone(&ends_meanwhile)];
    let seen = node.runtime.adopt(held).await.unwrap();
    assert_eq!(seen.len(), 2);
    assert!(matches!(seen[0], (key, Observation::Running { .. }) if key == alive.key()));
    assert!(
        matches!(&seen[1], (key, Observation::Ended { exit: Exit::Exited { code: 4 }, .. }) if *key == ends_meanwhile.key()),
        "{seen:?}"
    );
    assert_eq!(log_of(&ends_meanwhile), "before\nafter\n");
    let orphan_name = node.runtime.shared.place.name(orphan.key());
    assert!(!node.containers().await.contains(&orphan_name));

    fs::write(alive.work().join("go"), "").unwrap();
    assert_eq!(node.ended().await, Exit::Exited { code: 0 });
    let expected: String = (1..=2_000).map(|line| format!("line {line}\n")).collect();
    assert_eq!(log_of(&alive), expected);
    node.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_the_platform_adds_to_a_log_costs_none_of_the_workloads_words() {
    let Some(mut node) = Node::open().await else {
        return;
    };
    // Longer than the pieces into which the engine cuts a line.
    let script = "echo before; until [ -e go ]; do sleep 0.05; done; \
        head -c 50000 /dev/zero | tr '\\0' x; echo; echo after";
    let attempt = node.start(node.shell(1, script)).await;
    node.running().await;
    until_holds(attempt.log(), "before\n").await;
    node.die().await;
    agent_runtime::attempt::logs::note(&attempt.log(), "something is said").unwrap();
    fs::write(attempt.work().join("go"), "").unwrap();
    node.restart().await;
    node.runtime
        .adopt(vec![Arc::clone(&attempt)])
        .await
        .unwrap();
    until_holds(attempt.log(), "after\n").await;
    let long = "x".repeat(50_000);
    let expected = format!("before\n[platform: something is said]\n{long}\nafter\n");
    assert!(log_of(&attempt) == expected, "{:.200}", log_of(&attempt));
    node.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_that_someone_removed_is_lost_and_never_started_again() {
    let Some(mut node) = Node::open().await else {
        return;
    };
    let attempt = node
        .start(node.shell(1, "echo one; while :; do sleep 0.1; done"))
        .await;
    node.running().await;
    until_holds(attempt.log(), "one").await;
    let name = node.runtime.shared.place.name(attempt.key());
    node.runtime.shared.engine.remove(&name).await.unwrap();
    assert!(matches!(node.ended().await, Exit::Lost { .. }));
    node.restart().await;
    let seen = node
        .runtime
        .adopt(vec![Arc::clone(&attempt)])
        .await
        .unwrap();
    assert!(
        matches!(
            &seen[..],
            [(
                _,
                Observation::Ended {
                    exit: Exit::Lost { .. },
                    ..
                }
            )]
        ),
        "{seen:?}"
    );
    node.runtime.start(Arc::clone(&attempt));
    assert!(matches!(node.ended().await, Exit::Lost { .. }));
    assert!(node.containers().await.is_empty());
    node.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_attempt_that_never_started_is_left_out_when_adopting() {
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
    tokio::time::timeout(PATIENCE, gone).await.expect("removed");
    node.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_workload_past_its_memory_limit_is_told_as_out_of_memory() {
    let Some(mut node) = Node::open().await else {
        return;
    };
    let hungry = "held = [bytearray(b'x' * (1 << 20)) for _ in range(512)]";
    let mut attempt = node.attempt(1, PYTHON, &["python", "-c", hungry]);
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
async fn shared_memory_has_the_size_that_was_asked_for_or_that_of_the_memory() {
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
async fn an_image_that_cannot_be_had_fails_the_launch_and_blames_the_spec() {
    let Some(node) = Node::open().await else {
        return;
    };
    // Loopback refuses at once, wherever this runs.
    for (image, says) in [
        ("127.0.0.1:1/team/nothing:1", "cannot be reached"),
        ("Not A Name", "is not a name"),
    ] {
        let attempt = Arc::new(node.attempt(1, image, &["true"]));
        let failure = node.prepare(&attempt).await.unwrap_err();
        assert!(!failure.node_fault, "{failure}");
        assert!(
            failure.message.contains(image) && failure.message.contains(says),
            "{failure}"
        );
    }
    node.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_working_folder_must_be_within_the_package() {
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
async fn a_signal_that_comes_before_the_start_is_done_is_not_lost() {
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
async fn a_container_that_serves_is_reached_from_outside_and_cannot_lead_callers_elsewhere() {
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
    until_holds(attempt.log(), "listening").await;
    let socket = attempt.socket().unwrap();
    let mut stream = platform_transport::connect_locally(&socket).await.unwrap();
    let mut word = [0; 5];
    tokio::io::AsyncReadExt::read_exact(&mut stream, &mut word)
        .await
        .unwrap();
    assert_eq!(&word, b"hello");
    assert_eq!(node.ended().await, Exit::Exited { code: 0 });
    assert!(socket.is_symlink());
    assert!(platform_transport::connect_locally(&socket).await.is_err());
    node.close().await;
}
