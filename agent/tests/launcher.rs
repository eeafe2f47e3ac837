//! Tests of the launcher process: exactly-once starts, exit statuses, killing runs on lease expiry, and cleanup.

use agent::launcher::{
    Event, Request, Response, RunningProcess, StartRequest, WatchdogUpdate, decode, encode,
};
use agent_core::Lease;
use agent_runtime::attempt::exit::ExitRecord;
use platform_e2e::{eventually, preconditions, skip_part};
use std::fs;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

struct Launcher {
    folder: tempfile::TempDir,
    process: Child,
}

struct Connection {
    stream: UnixStream,
    input: Vec<u8>,
}

impl Launcher {
    fn start() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let process = Self::spawn(folder.path());
        Self { folder, process }
    }

    fn start_service() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let process = Self::spawn_as(&["launcher", "--service"], folder.path());
        Self { folder, process }
    }

    fn spawn(folder: &Path) -> Child {
        Self::spawn_as(&["launcher"], folder)
    }

    fn spawn_as(args: &[&str], folder: &Path) -> Child {
        Command::new(env!("CARGO_BIN_EXE_agent-harness"))
            .args(args)
            .arg("--socket")
            .arg(folder.join("launcher.sock"))
            .spawn()
            .unwrap()
    }

    /// Connects to the launcher's socket, retrying until it is available.
    fn connect_socket(&self) -> UnixStream {
        let socket = self.folder.path().join("launcher.sock");
        let deadline = Instant::now() + Duration::from_secs(60);
        loop {
            match UnixStream::connect(&socket) {
                Ok(stream) => return stream,
                Err(error) if Instant::now() > deadline => panic!("{error}"),
                Err(_) => std::thread::yield_now(),
            }
        }
    }

    fn connect(&self) -> (Connection, Vec<RunningProcess>) {
        let stream = self.connect_socket();
        stream
            .set_read_timeout(Some(Duration::from_secs(60)))
            .unwrap();
        let mut connection = Connection {
            stream,
            input: Vec::new(),
        };
        match connection.read_response() {
            Response::Table(table) => (connection, table),
            Response::Events(events) => panic!("expected the process table first, got {events:?}"),
        }
    }

    fn request(&self, name: &str, script: &str) -> StartRequest {
        let folder = self.folder.path().join(name);
        fs::create_dir_all(&folder).unwrap();
        StartRequest {
            name: name.to_owned(),
            folder: folder.clone(),
            command: vec!["/bin/sh".into(), "-c".into(), script.into()],
            working_folder: folder,
            environment: vec![("PATH".into(), "/usr/bin:/bin".into())],
            control_groups: Vec::new(),
            files: None,
            attachments: Vec::new(),
        }
    }

    fn exit(&self, name: &str) -> ExitRecord {
        let path = self.folder.path().join(name).join("exit.json");
        serde_json::from_slice(&fs::read(path).unwrap()).unwrap()
    }

    fn path(&self, name: &str, file: &str) -> PathBuf {
        self.folder.path().join(name).join(file)
    }
}

fn boottime_us() -> u64 {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    now.tv_sec.unsigned_abs() * 1_000_000 + now.tv_nsec.unsigned_abs() / 1_000
}

impl Launcher {
    /// Sends the launcher a lease that expires in `left_ms`.
    fn lease(&self, left_ms: u64) -> Lease {
        let lease = Lease {
            length_us: 2_000_000,
            end_us: boottime_us() + left_ms * 1_000,
        };
        let watch = WatchdogUpdate {
            lease: Some(lease),
            attempts: self.folder.path().to_owned(),
            engine: None,
        };
        watch.send(self.folder.path()).unwrap();
        lease
    }
}

impl Drop for Launcher {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Connection {
    fn send(&mut self, request: &Request) {
        let mut frame = Vec::new();
        encode(request, &mut frame).unwrap();
        self.stream.write_all(&frame).unwrap();
    }

    fn read_response(&mut self) -> Response {
        loop {
            if let Some(response) = decode(&mut self.input).unwrap() {
                return response;
            }
            let mut chunk = [0; 65_536];
            let read = self.stream.read(&mut chunk).unwrap();
            assert!(read > 0, "the launcher closed the connection");
            self.input.extend_from_slice(&chunk[..read]);
        }
    }

    /// Reads until at least `count` events have arrived.
    fn events(&mut self, count: usize) -> Vec<Event> {
        let mut all = Vec::new();
        while all.len() < count {
            if let Response::Events(events) = self.read_response() {
                all.extend(events);
            }
        }
        all
    }
}

fn ended(events: &[Event]) -> Option<&ExitRecord> {
    events.iter().find_map(|event| match event {
        Event::Ended { exit, .. } => Some(exit),
        _ => None,
    })
}

#[test]
fn records_exit_codes_signals_and_output() {
    let launcher = Launcher::start();
    let (mut connection, table) = launcher.connect();
    assert!(table.is_empty());
    connection.send(&Request::Start(vec![
        launcher.request("run-1-1-0", "echo out; echo err >&2; exit 7"),
    ]));
    let events = connection.events(2);
    assert_eq!(ended(&events).unwrap().code, Some(7));
    assert_eq!(launcher.exit("run-1-1-0").code, Some(7));
    let log = fs::read_to_string(launcher.path("run-1-1-0", "log")).unwrap();
    assert_eq!(log, "out\nerr\n");
    connection.send(&Request::Start(vec![
        launcher.request("run-2-1-0", "kill -TERM $$; sleep 60"),
    ]));
    assert_eq!(ended(&connection.events(2)).unwrap().signal, Some(15));
    assert_eq!(launcher.exit("run-2-1-0").signal, Some(15));
}

#[test]
fn duplicate_start_is_idempotent_even_after_exit() {
    let launcher = Launcher::start();
    let (mut connection, _) = launcher.connect();
    let request = launcher.request("run-1-1-0", "echo started; read line < gate");
    assert!(
        Command::new("mkfifo")
            .arg(launcher.path("run-1-1-0", "gate"))
            .status()
            .unwrap()
            .success()
    );
    connection.send(&Request::Start(vec![request.clone(), request.clone()]));
    let events = connection.events(2);
    assert!(
        matches!(&events[..], [Event::Started(one), Event::Started(two)] if one.process == two.process)
    );
    fs::write(launcher.path("run-1-1-0", "gate"), "go\n").unwrap();
    assert_eq!(ended(&connection.events(1)).unwrap().code, Some(0));
    connection.send(&Request::Start(vec![request]));
    assert_eq!(ended(&connection.events(1)).unwrap().code, Some(0));
    let log = fs::read_to_string(launcher.path("run-1-1-0", "log")).unwrap();
    assert_eq!(log, "started\n");
}

#[test]
fn workload_survives_agent_reconnect() {
    let launcher = Launcher::start();
    let (mut connection, _) = launcher.connect();
    connection.send(&Request::Start(vec![
        launcher.request("run-1-1-0", "sleep 60"),
    ]));
    connection.events(1);
    drop(connection);
    let (mut connection, table) = launcher.connect();
    assert_eq!(table.len(), 1);
    assert_eq!(table[0].name, "run-1-1-0");
    connection.send(&Request::Signal {
        name: "run-1-1-0".into(),
        signal: 9,
    });
    assert_eq!(ended(&connection.events(1)).unwrap().signal, Some(9));
}

#[test]
fn missing_command_is_user_error_that_shows_search_path() {
    let launcher = Launcher::start();
    let (mut connection, _) = launcher.connect();
    let mut request = launcher.request("run-1-1-0", "");
    request.command = vec!["no-such-command".into()];
    connection.send(&Request::Start(vec![request]));
    let events = connection.events(1);
    let [
        Event::Failed {
            message,
            node_fault,
            ..
        },
    ] = &events[..]
    else {
        panic!("{events:?}");
    };
    assert!(!node_fault);
    assert_eq!(
        message,
        "command not found: \"no-such-command\"; looked in PATH=/usr/bin:/bin"
    );
    assert!(launcher.exit("run-1-1-0").failed.is_some());
}

#[test]
fn run_does_not_inherit_launcher_oom_protection() {
    let mut cases = vec![("run-1-1-0", "300", "300")];
    if preconditions::succeeds("sh", &["-c", "echo -300 >/proc/self/oom_score_adj"]) {
        cases.push(("run-2-1-0", "-300", "0"));
    } else {
        skip_part("the negative score case", "no-cap-sys-resource");
    }
    let launcher = Launcher::start();
    let (mut connection, _) = launcher.connect();
    let process = launcher.process.id().to_string();
    let score = Path::new("/proc").join(process).join("oom_score_adj");
    for (name, launcher_score, run_score) in cases {
        fs::write(&score, launcher_score).unwrap();
        connection.send(&Request::Start(vec![
            launcher.request(name, "cat /proc/self/oom_score_adj"),
        ]));
        connection.events(2);
        let log = fs::read_to_string(launcher.path(name, "log")).unwrap();
        assert_eq!(log.trim(), run_score);
    }
}

#[test]
fn process_group_is_killed_when_leader_exits() {
    let launcher = Launcher::start();
    let (mut cmdline, _) = launcher.connect();
    cmdline.send(&Request::Start(vec![
        launcher.request("run-1-1-0", "sleep 1000 & echo $!"),
    ]));
    cmdline.events(2);
    let log = fs::read_to_string(launcher.path("run-1-1-0", "log")).unwrap();
    let deadline = Instant::now() + Duration::from_secs(60);
    let proc_path = Path::new("/proc").join(log.trim()).join("cmdline");
    // Wait until the process is gone or is a zombie, which has an empty command line.
    while fs::read(&proc_path).is_ok_and(|cmdline| !cmdline.is_empty()) {
        assert!(
            Instant::now() < deadline,
            "the child process is still running"
        );
        std::thread::yield_now();
    }
}

#[test]
fn launcher_crash_kills_workloads_and_next_launcher_reports_them_lost() {
    let mut launcher = Launcher::start();
    let (mut cmdline, _) = launcher.connect();
    let request = launcher.request("run-1-1-0", "sleep 1000");
    cmdline.send(&Request::Start(vec![request.clone()]));
    let events = cmdline.events(1);
    let [Event::Started(running)] = &events[..] else {
        panic!("{events:?}");
    };
    launcher.process.kill().unwrap();
    launcher.process.wait().unwrap();
    let proc = Path::new("/proc").join(running.process.to_string());
    let deadline = Instant::now() + Duration::from_secs(60);
    while fs::read(proc.join("cmdline")).is_ok_and(|cmdline| !cmdline.is_empty()) {
        assert!(
            Instant::now() < deadline,
            "the workload outlived the launcher"
        );
        std::thread::yield_now();
    }
    launcher.process = Launcher::spawn(launcher.folder.path());
    let (mut cmdline, table) = launcher.connect();
    assert!(table.is_empty());
    cmdline.send(&Request::Start(vec![request]));
    let events = cmdline.events(1);
    assert!(ended(&events).unwrap().lost.is_some());
}

#[test]
fn expired_lease_kills_only_runs_that_require_a_lease() {
    let launcher = Launcher::start();
    let (mut connection, _) = launcher.connect();
    let unfenced = launcher.request("run-3-1-0", "sleep 1000");
    let record = r#"{"version":1,"boot_id":"b","assignment":{"key":{"run":3,"attempt":1,"member":0},"epoch":3,"intent":"run","grace_ms":0,"workload":{"name":"n","command":[]},"member_count":1,"fence":false}}"#;
    fs::write(unfenced.folder.join("assignment.json"), record).unwrap();
    connection.send(&Request::Start(vec![
        launcher.request("run-1-1-0", "sleep 1000"),
        launcher.request(
            "run-2-1-0",
            "trap '' TERM; echo deaf; sleep 1000 & wait; wait",
        ),
        unfenced,
    ]));
    connection.events(3);
    let log = launcher.path("run-2-1-0", "log");
    while fs::read(&log).unwrap_or_default().is_empty() {
        std::thread::yield_now();
    }
    // Disconnect the agent. The second lease replaces the first.
    drop(connection);
    launcher.lease(1_200);
    let lease = launcher.lease(2_000);
    for (name, signal) in [("run-1-1-0", 15), ("run-2-1-0", 9)] {
        eventually("the watchdog ends the run", || {
            launcher.path(name, "exit.json").exists().then_some(())
        });
        assert!(
            boottime_us() >= lease.stop_at_us(),
            "{name} ended too early"
        );
        assert_eq!(launcher.exit(name).signal, Some(signal), "{name}");
        assert!(launcher.path(name, "fenced").exists());
    }
    let (mut connection, table) = launcher.connect();
    assert_eq!(table.len(), 1, "{table:?}");
    assert_eq!(table[0].name, "run-3-1-0");
    // No run starts until the lease is renewed.
    let late = launcher.request("run-4-1-0", "true");
    connection.send(&Request::Start(vec![late]));
    assert!(ended(&connection.events(1)).unwrap().lost.is_some());
    assert!(!launcher.path("run-4-1-0", "started.json").exists());
    launcher.lease(60_000);
    connection.send(&Request::Start(vec![launcher.request("run-5-1-0", "true")]));
    assert_eq!(ended(&connection.events(2)).unwrap().code, Some(0));
}

#[test]
fn stopping_launcher_service_lets_runs_save_and_marks_them_lost() {
    let mut launcher = Launcher::start_service();
    let (mut cmdline, _) = launcher.connect();
    let record = r#"{"version":1,"boot_id":"b","assignment":{"key":{"run":1,"attempt":1,"member":0},"epoch":3,"intent":"run","grace_ms":3000,"workload":{"name":"n","command":[]},"member_count":1,"fence":true}}"#;
    let scripts = [
        (
            "run-1-1-0",
            "trap 'echo saved; exit 0' TERM; echo ready; sleep 1000 & wait",
        ),
        ("run-2-1-0", "trap '' TERM; echo deaf; sleep 1000"),
    ];
    let requests = scripts.map(|(name, script)| {
        let request = launcher.request(name, script);
        fs::write(request.folder.join("assignment.json"), record).unwrap();
        request
    });
    cmdline.send(&Request::Start(requests.into()));
    let started = cmdline.events(2);
    let log = |name: &str| fs::read_to_string(launcher.path(name, "log")).unwrap_or_default();
    while scripts.iter().any(|(name, _)| log(name).is_empty()) {
        std::thread::yield_now();
    }
    let process = rustix::process::Pid::from_child(&launcher.process);
    rustix::process::kill_process(process, rustix::process::Signal::TERM).unwrap();
    let events = cmdline.events(1);
    let saved = ended(&events).unwrap();
    assert_eq!((saved.code, saved.lost.is_some()), (Some(0), true));
    assert!(log("run-1-1-0").contains("saved"));
    assert!(launcher.process.wait().unwrap().success());
    let deadline = Instant::now() + Duration::from_secs(60);
    for event in &started {
        let Event::Started(running) = event else {
            panic!("{event:?}");
        };
        let proc_path = Path::new("/proc").join(running.process.to_string());
        while fs::read(proc_path.join("cmdline")).is_ok_and(|cmdline| !cmdline.is_empty()) {
            assert!(
                Instant::now() < deadline,
                "the workload outlived the service"
            );
            std::thread::yield_now();
        }
    }
}

#[test]
fn accepts_lease_as_soon_as_socket_is_reachable() {
    for _ in 0..100 {
        let launcher = Launcher::start();
        let _stream = launcher.connect_socket();
        launcher.lease(60_000);
    }
}

#[test]
fn run_is_not_killed_before_lease_deadline_while_agent_is_connected() {
    let launcher = Launcher::start();
    let (mut connection, _) = launcher.connect();
    // A process that leaves its process group is killed too.
    let mut request = launcher.request("run-1-1-0", "setsid sleep 1000 & echo $!; wait");
    let spool = launcher.path("run-1-1-0", "spool").display().to_string();
    request.environment.push(("PLATFORM_SPOOL".into(), spool));
    connection.send(&Request::Start(vec![request]));
    connection.events(1);
    let lease = launcher.lease(1_000);
    assert_eq!(ended(&connection.events(1)).unwrap().signal, Some(9));
    assert!(boottime_us() >= lease.kill_at_us());
    let escaped = fs::read_to_string(launcher.path("run-1-1-0", "log")).unwrap();
    let escaped = Path::new("/proc").join(escaped.trim()).join("cmdline");
    eventually("the process that left its group is killed", || {
        let command_line = fs::read(&escaped).unwrap_or_default();
        command_line.is_empty().then_some(())
    });
}

#[test]
fn second_launcher_in_same_folder_exits_immediately() {
    let launcher = Launcher::start();
    let (_line, _) = launcher.connect();
    let mut second = Launcher::spawn(launcher.folder.path());
    assert!(second.wait().unwrap().success());
}

#[test]
fn five_hundred_runs_started_at_once_all_end() {
    let launcher = Launcher::start();
    let (mut connection, _) = launcher.connect();
    let count = 500;
    let starts: Vec<StartRequest> = (0..count)
        .map(|run| {
            let mut request = launcher.request(&format!("run-{run}-1-0"), "");
            request.command = vec!["/bin/true".into()];
            request
        })
        .collect();
    connection.send(&Request::Start(starts));
    let events = connection.events(2 * count);
    let succeeded = events
        .iter()
        .filter(|event| matches!(event, Event::Ended { exit, .. } if exit.code == Some(0)))
        .count();
    assert_eq!(succeeded, count);
}
